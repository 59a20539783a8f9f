//! The in-process session that executes the commands of one HTTP request, authenticated as an ACL user.

use std::io::{self, Write};
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use futures::future::{OptionFuture, join, join3};

use crate::api::embed::{Call, Calls, Session};
use crate::data::acl::{DEFAULT_USER_NAME, Password, Permission, User};
use crate::net::resp::Args;
use crate::server::inprocess::CommandList;

use super::auth::{ClaimedIdentity, Credentials};
use super::idempotency::{IdempotencyKey, RECEIPT_TTL};
use super::query::RequestOptions;
use super::response::HttpError;
use super::state::HttpState;

/// Why a remote client may not log in as a user.
pub const NO_PASSWORD: &str = "this user has no password, which remote clients need";

/// An in-process [`Session`] that executes commands as the request's ACL user.
pub struct HttpSession<'s> {
    state: &'s HttpState,
    session: Session,
    ip: IpAddr,
    is_local: bool,
    options: RequestOptions,
    /// The user name and password. `None` means the default user, which may still require a password.
    credentials: Option<[Vec<u8>; 2]>,
}

/// One command of a transaction.
pub enum TransactionCommand<'a> {
    /// The client's command, subject to its ACL rules.
    User(Vec<&'a [u8]>),
    /// A command that the server adds to build the response. It bypasses ACL rules.
    Internal(Vec<&'a [u8]>),
}

impl<'s> HttpSession<'s> {
    /// Opens a session, authenticates it, and applies the request's options.
    ///
    /// # Errors
    /// The credentials are wrong, or the user may not choose the requested database, consistency level or durability
    /// level.
    pub async fn open(
        state: &'s HttpState,
        identity: ClaimedIdentity,
        options: RequestOptions,
    ) -> Result<HttpSession<'s>, HttpError> {
        let session = HttpSession::unconfirmed(state, identity, options, None).await?;
        session.confirm().await?;
        Ok(session)
    }

    /// The first half of [`HttpSession::open`]. `key` is that of the request, if it has only one.
    ///
    /// # Errors
    /// A remote client has no credentials, or the token is no user's.
    pub async fn unconfirmed(
        state: &'s HttpState,
        identity: ClaimedIdentity,
        options: RequestOptions,
        key: Option<&[u8]>,
    ) -> Result<HttpSession<'s>, HttpError> {
        let (connection, is_local) = (identity.connection, identity.is_local);
        let mut session = state
            .node
            .session_for_request(key)
            .of_shared_guest(connection.address);
        if let Some(level) = options.consistency {
            session = session.at(level);
        }
        if let Some(level) = options.durability {
            session = session.with(level);
        }
        let credentials = match identity.credentials {
            Some(Credentials::Basic(name, password)) => Some([name, password]),
            Some(Credentials::Bearer(token)) => {
                Some([user_name_for_token(state, &session, &token).await?, token])
            }
            None if is_local => None,
            None => {
                return Err(noauth_error(
                    "remote clients must authenticate as a user with a password",
                ));
            }
        };
        Ok(HttpSession {
            state,
            session,
            ip: connection.ip,
            is_local,
            options,
            credentials,
        })
    }

    /// The second half of [`HttpSession::open`]. Its first poll sends all its commands, so reads can follow in the same
    /// round trip. Their results must be discarded if this fails.
    pub async fn confirm(&self) -> Result<(), HttpError> {
        let options = self.options;
        let login = self.credentials.as_ref();
        let login = login.map(|[name, password]| self.execute(&[b"AUTH", &name[..], password]));
        let select = (options.db != 0).then(|| self.execute(&["SELECT", &options.db.to_string()]));
        let has_levels = options.consistency.is_some() || options.durability.is_some();
        let levels = OptionFuture::from(has_levels.then(|| Box::pin(self.check_levels())));
        let [login, select] = [login, select].map(OptionFuture::from);
        let (login, select, levels) = join3(login, select, levels).await;
        // Assume `nopass` for a user that is not yet in this node's snapshot of the ACL users.
        let is_nopass = || {
            let users = self.state.node.users();
            (users.get(self.user_name())).is_none_or(|user| user.accepts_any_password())
        };
        if login.transpose()?.is_some() && !self.is_local && is_nopass() {
            return Err(noauth_error(NO_PASSWORD));
        }
        levels.transpose()?;
        select.transpose()?;
        Ok(())
    }

    /// Whether this node's snapshot of the ACL users accepts the credentials. If not, nothing may run before
    /// [`HttpSession::confirm`] has succeeded, since a failed `AUTH` leaves the session with the default user.
    pub fn expects_login(&self) -> bool {
        self.credentials.as_ref().is_none_or(|[name, password]| {
            self.state.node.users().get(name).is_some_and(|user| {
                (self.is_local || !user.accepts_any_password())
                    && user.accepts_password(&Password::from_plaintext(password))
            })
        })
    }

    async fn check_levels(&self) -> Result<(), HttpError> {
        if let Some(level) = self.options.consistency {
            self.check_consistency_or_durability_permission("CONSISTENCY", &level.to_string())
                .await?;
        }
        if let Some(level) = self.options.durability {
            self.check_consistency_or_durability_permission("DURABILITY", level.name())
                .await?;
        }
        Ok(())
    }

    /// Checks that the user's ACL rules would allow choosing this consistency or durability level over RESP, with
    /// either `WITH <kind> <level>` or `CLIENT <kind> <level>`. `kind` is `CONSISTENCY` or `DURABILITY`.
    async fn check_consistency_or_durability_permission(
        &self,
        kind: &str,
        level: &str,
    ) -> Result<(), HttpError> {
        let words = || {
            std::iter::once(kind)
                .chain(level.split(' '))
                .map(str::as_bytes)
        };
        let with = std::iter::once(&b"WITH"[..])
            .chain(words())
            .chain([&b"PING"[..]]);
        if !self.may_run(&Vec::from_iter(with)).await {
            // Run as the user, so that a denial is recorded in `ACL LOG`.
            let client = std::iter::once(&b"CLIENT"[..]).chain(words());
            self.session.execute(client).ignoring_renames().await?;
        }
        Ok(())
    }

    /// Whether the user's ACL rules allow a command. A denial is not logged.
    pub async fn may_run(&self, command: &[&[u8]]) -> bool {
        let dry_run = [&[b"ACL", &b"DRYRUN"[..], self.user_name()][..], command].concat();
        let verdict = self
            .session
            .execute_freely(dry_run)
            .ignoring_renames()
            .await;
        verdict.is_ok_and(|verdict| verdict.as_str() == Some("OK"))
    }

    /// The authenticated session, for use beyond this request.
    pub fn into_session(self) -> Session {
        self.session
    }

    pub fn user_name(&self) -> &[u8] {
        self.credentials
            .as_ref()
            .map_or(DEFAULT_USER_NAME, |[name, _]| name)
    }

    /// Checks that the session is authenticated, without requiring any permission.
    ///
    /// # Errors
    /// The session is not authenticated.
    pub async fn check_authenticated(&self) -> Result<(), HttpError> {
        match self.session.execute(["PING"]).await {
            Err(error) if error.text().starts_with("NOAUTH") => Err(error.into()),
            // An authenticated user may lack permission for `PING`.
            _ => Ok(()),
        }
    }

    /// Sets the client name, by which the server recognizes quorate's own tools and console.
    pub async fn set_name(&self, name: &str) -> Result<(), HttpError> {
        let call = self.session.execute_freely(["CLIENT", "SETNAME", name]);
        call.ignoring_renames().await?;
        Ok(())
    }

    /// Whether the cluster is partitioned, and `keyspace-scope` is `cluster`.
    pub async fn answers_for_other_groups(&self) -> Result<bool, HttpError> {
        let call = self.session.execute_freely(["INFO", "cluster"]);
        let reply = call.ignoring_renames().await?;
        let has_line = |wanted: &str| {
            reply
                .as_str()
                .unwrap_or_default()
                .lines()
                .any(|line| line == wanted)
        };
        Ok(has_line("cluster_keyspace_scope:cluster") && !has_line("cluster_owned_slots:0-16383"))
    }

    /// Executes a command as the user.
    pub fn execute<A: AsRef<[u8]>>(&self, args: &[A]) -> Call {
        self.session.execute(args)
    }

    /// Executes [plain](crate::server::inprocess::is_plain) commands as the user.
    pub fn execute_plain(&self, commands: CommandList) -> Call {
        self.session.execute_list(commands, false)
    }

    /// Executes any commands as the user.
    pub fn execute_all<'a>(&self, commands: impl Iterator<Item = Args<'a>>) -> Calls {
        (self.session).execute_all(commands.map(|args| args.iter_from(0)))
    }

    /// Executes a command that the server adds to the user's. Neither ACL rules nor `rename-command` apply to it.
    pub fn execute_without_acl<A: AsRef<[u8]>>(&self, args: &[A]) -> Call {
        self.session.execute_freely(args).ignoring_renames()
    }

    /// Whether the request's database is eventual. The core is asked only if it was the last time.
    pub async fn is_known_to_be_eventual(&self) -> Result<bool, HttpError> {
        Ok(self.state.was_eventual[self.options.db].get() && self.is_eventual().await?)
    }

    /// Asks the core whether the request's database is eventual, and discards a transaction that has failed to queue.
    pub async fn is_eventual(&self) -> Result<bool, HttpError> {
        let current = self.session.state().await?;
        self.state.was_eventual[self.options.db].set(current.is_eventual);
        if current.queued_count.is_some() {
            self.execute_without_acl(&["DISCARD"]).await?;
        }
        Ok(current.is_eventual)
    }

    /// Where the reply to this user's request is stored. `key` is the request's first key.
    pub fn receipt_key(&self, header: &IdempotencyKey, key: Option<&[u8]>) -> String {
        header.receipt_key(self.user_name(), key)
    }

    /// Executes the server's own `reads`, which are plain or a whole transaction, if the user may run `permitted`.
    pub fn read_instead_of(&self, permitted: &[&[u8]], reads: CommandList) -> Call {
        let call = self.session.execute_list(reads, true).ignoring_renames();
        call.authorized_by(permitted)
    }

    /// Sends `MULTI` and queues the client's commands.
    ///
    /// # Errors
    /// A command is denied or invalid. Nothing is executed then.
    pub async fn queue_user_transaction(&self, commands: &CommandList) -> Result<(), HttpError> {
        let multi = self.execute_without_acl(&["MULTI"]);
        let (multi, queued) = join(multi, self.execute_all(commands.iter())).await;
        multi?;
        queued.into_iter().try_for_each(|reply| reply.map(drop))?;
        Ok(())
    }

    /// Like [`HttpSession::queue_user_transaction`], with commands that the server adds.
    pub async fn queue_transaction(
        &self,
        commands: &[TransactionCommand<'_>],
    ) -> Result<(), HttpError> {
        let commands = commands.iter().map(|command| match command {
            TransactionCommand::User(args) => self.execute(args),
            TransactionCommand::Internal(args) => self.execute_without_acl(args),
        });
        let multi = std::iter::once(self.execute_without_acl(&["MULTI"]));
        let queued = Calls::new(multi.chain(commands).collect()).await;
        queued.into_iter().try_for_each(|reply| reply.map(drop))?;
        Ok(())
    }

    /// The `EXEC` of the queued commands. With a `receipt`, they run at most once.
    pub fn exec(&self, receipt: Option<&str>) -> Call {
        let exec = self.execute_without_acl(&["EXEC"]);
        match receipt {
            Some(receipt) => exec.once(receipt, RECEIPT_TTL),
            None => exec,
        }
    }

    /// Returns a filter for the keys that the user may read or write.
    pub fn key_filter(&self) -> impl Fn(&[u8]) -> bool + use<> {
        let user = self.state.node.users().get(self.user_name()).cloned();
        move |key| user.as_ref().is_some_and(|user| may_access(user, key))
    }

    /// Returns a closure that looks up the session's current ACL user, and yields `None` once that user is deleted or
    /// disabled.
    pub fn user_lookup(&self) -> impl Fn() -> Option<Arc<User>> + use<> {
        let (name, node) = (self.user_name().to_vec(), self.state.node.clone());
        move || {
            let user = node.users().get(&name).cloned();
            user.filter(|user| user.is_on())
        }
    }

    /// Opens a RESP connection as the user, and sends `commands` on it.
    ///
    /// # Errors
    /// The process has no file descriptors left, apart from those reserved for the node's own use.
    pub fn connect(&self, commands: &[Vec<&[u8]>]) -> io::Result<UnixStream> {
        let socket = self.state.node.connect(&self.ip.to_string())?;
        if !crate::rt::descriptor_budget().is_below_reserve(socket.as_raw_fd(), 0) {
            return Err(io::Error::from_raw_os_error(libc::EMFILE));
        }
        let auth_command = self
            .credentials
            .iter()
            .map(|[name, password]| vec![b"AUTH", &name[..], password]);
        let mut bytes = Vec::new();
        for command in auth_command.chain(commands.iter().cloned()) {
            crate::net::resp::encode_command(&command, &mut bytes);
        }
        // This cannot block: the commands come from the request headers, which are far smaller than the socket buffer.
        (&socket).write_all(&bytes)?;
        Ok(socket)
    }

    /// The number of `AUTH` replies that precede the replies to the commands of [`HttpSession::connect`].
    pub fn auth_reply_count(&self) -> usize {
        usize::from(self.credentials.is_some())
    }
}

/// Whether the user may read or write this key.
pub fn may_access(user: &User, key: &[u8]) -> bool {
    let selectors = user.selectors().iter();
    let mut kinds = selectors
        .flat_map(|selector| [(selector, Permission::READ), (selector, Permission::WRITE)]);
    kinds.any(|(selector, permission)| selector.may_access_key(key, permission))
}

fn noauth_error(text: &str) -> HttpError {
    HttpError::from_result(format!("NOAUTH {text}"))
}

/// Finds the user whose password is `token`.
///
/// # Errors
/// No user, or more than one, has this password. The error is produced by running an `AUTH` that fails, so guessing
/// tokens is throttled like guessing passwords.
async fn user_name_for_token(
    state: &HttpState,
    session: &Session,
    token: &[u8],
) -> Result<Vec<u8>, HttpError> {
    if let Some(name) = token_owner(state, token) {
        return Ok(name);
    }
    let auth_result = session.execute([b"AUTH", &b""[..], token]).await;
    // A newly created user may have reached this node's snapshot of the ACL users meanwhile.
    match (token_owner(state, token), auth_result) {
        (Some(name), _) => Ok(name),
        (None, Err(error)) => Err(error.into()),
        (None, Ok(_)) => Err(noauth_error("the token matches no user's password")),
    }
}

/// The only user whose password is `token`, if there is exactly one. O(passwords), each compared in constant time.
fn token_owner(state: &HttpState, token: &[u8]) -> Option<Vec<u8>> {
    let password = Password::from_plaintext(token);
    let users = state.node.users();
    let owners = users
        .iter()
        .filter(|user| !user.accepts_any_password() && user.accepts_password(&password));
    let names: Vec<Vec<u8>> = owners.map(|user| user.name().to_vec()).collect();
    match &names[..] {
        [name] => Some(name.clone()),
        _ => None,
    }
}
