//! The engine session of one HTTP request, authenticated as an ACL user.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use futures::future::join_all;

use crate::acl::{DEFAULT, Password, Permission, User};
use crate::embed::{Call, Error, Reply, Session};
use crate::session::TOOL_NAME;

use super::auth::{ClaimedIdentity, Credentials};
use super::query::RequestOptions;
use super::response::HttpError;
use super::state::HttpState;

/// A user with a session.
pub struct HttpSession<'s> {
    state: &'s HttpState,
    session: Session,
    address: SocketAddr,
    /// His name and password; `None`: he is the default user, who may have to say one.
    login: Option<[Vec<u8>; 2]>,
}

/// A command as a part of a transaction.
pub enum Step<'a> {
    /// What the guest asks for, if he may.
    User(Vec<&'a [u8]>),
    /// What belongs to the answer, whatever he may.
    Internal(Vec<&'a [u8]>),
}

impl<'s> HttpSession<'s> {
    /// # Errors
    /// The credentials are wrong, or the user may not choose this database or these levels.
    pub async fn open(
        state: &'s HttpState,
        identity: ClaimedIdentity,
        options: RequestOptions,
    ) -> Result<HttpSession<'s>, HttpError> {
        let address = identity.address;
        let mut session = state.node.session().of_guest(&address.to_string());
        if let Some(level) = options.consistency {
            session = session.at(level);
        }
        if let Some(level) = options.durability {
            session = session.with(level);
        }
        let login = match identity.credentials {
            Some(Credentials::Basic(name, password)) => Some([name, password]),
            Some(Credentials::Token(token)) => {
                Some([resolve_token(state, &session, &token).await?, token])
            }
            None if identity.is_local => None,
            None => {
                return Err(no_auth(
                    "remote clients must authenticate as a user with a password",
                ));
            }
        };
        if let Some([name, password]) = &login {
            session.execute([b"AUTH", &name[..], password]).await?;
            let users = state.node.users();
            // One who is not known here yet may be of that kind.
            let is_nopass = users.get(name).is_none_or(|user| user.takes_any());
            if is_nopass && !identity.is_local {
                return Err(no_auth(
                    "this user has no password, which remote clients need",
                ));
            }
        }
        let session = HttpSession {
            state,
            session,
            address,
            login,
        };
        if let Some(level) = options.consistency {
            session
                .check_level("CONSISTENCY", &level.to_string())
                .await?;
        }
        if let Some(level) = options.durability {
            session.check_level("DURABILITY", level.name()).await?;
        }
        if options.db != 0 {
            session.call(&["SELECT", &options.db.to_string()]).await?;
        }
        Ok(session)
    }

    /// Checks that the user could choose this level over RESP: by `WITH`, or by the subcommand `kind` of `CLIENT`.
    async fn check_level(&self, kind: &str, level: &str) -> Result<(), HttpError> {
        let words = || {
            std::iter::once(kind)
                .chain(level.split(' '))
                .map(str::as_bytes)
        };
        let dry_run = [b"ACL", &b"DRYRUN"[..], self.user_name(), b"WITH"].into_iter();
        let dry_run = dry_run.chain(words()).chain([&b"PING"[..]]);
        let verdict = self
            .session
            .execute_freely(dry_run)
            .ignoring_renames()
            .await;
        if !verdict.is_ok_and(|verdict| verdict.as_str() == Some("OK")) {
            // Run as the user, so that a denial is in `ACL LOG`.
            let client = std::iter::once(&b"CLIENT"[..]).chain(words());
            self.session.execute(client).ignoring_renames().await?;
        }
        Ok(())
    }

    fn user_name(&self) -> &[u8] {
        self.login.as_ref().map_or(DEFAULT, |[name, _]| name)
    }

    /// # Errors
    /// He would have to say a password.
    pub async fn check_authenticated(&self) -> Result<(), HttpError> {
        match self.session.execute(["PING"]).await {
            Err(error) if error.text().starts_with("NOAUTH") => Err(error.into()),
            // He may be somebody who may not even do that.
            _ => Ok(()),
        }
    }

    /// Keeps the following commands from counting against a split.
    pub async fn name_as_tool(&self) {
        let name = self
            .session
            .execute_freely(["CLIENT", "SETNAME", TOOL_NAME]);
        // If it fails, they merely count.
        let _ = name.ignoring_renames().await;
    }

    /// Carries out a command of his.
    pub fn call<A: AsRef<[u8]>>(&self, args: &[A]) -> Call {
        self.session.execute(args)
    }

    /// Carries out a command for his sake, whatever he may.
    pub fn call_without_acl<A: AsRef<[u8]>>(&self, args: &[A]) -> Call {
        self.session.execute_freely(args)
    }

    /// Carries out commands, each behind the one before. Answers what each was answered.
    pub async fn call_all(&self, commands: &[Vec<Vec<u8>>]) -> Vec<Result<Reply, Error>> {
        join_all(commands.iter().map(|command| self.call(command))).await
    }

    /// Carries out all steps at one point in time: a reply for each.
    ///
    /// # Errors
    /// He may not do one of them, or one is wrong: nothing was done.
    pub async fn transaction(&self, steps: &[Step<'_>]) -> Result<Vec<Reply>, HttpError> {
        self.queue(steps).await?;
        let replies = self.exec().await?;
        replies
            .ok_or_else(|| HttpError::from_message("TRYAGAIN the transaction was aborted".into()))
    }

    /// Begins a transaction and queues these steps.
    ///
    /// # Errors
    /// As of [`HttpSession::transaction`].
    pub async fn queue(&self, steps: &[Step<'_>]) -> Result<(), HttpError> {
        let steps = steps.iter().map(|step| match step {
            Step::User(args) => self.call(args),
            Step::Internal(args) => self.call_without_acl(args),
        });
        let multi = std::iter::once(self.call_without_acl(&["MULTI"]));
        let queued = join_all(multi.chain(steps)).await;
        queued.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok(())
    }

    /// Carries out what was queued. `None`: something that was watched has changed, and nothing was done.
    ///
    /// # Errors
    /// It was not done, or nobody knows.
    pub async fn exec(&self) -> Result<Option<Vec<Reply>>, HttpError> {
        match self.call_without_acl(&["EXEC"]).await? {
            Reply::Array(replies) => Ok(Some(replies)),
            _ => Ok(None),
        }
    }

    /// Whether he may do anything with this key, and so know of it.
    pub fn key_filter(&self) -> impl Fn(&[u8]) -> bool + use<> {
        let user = self.state.node.users().get(self.user_name()).cloned();
        move |key| user.as_ref().is_some_and(|user| may_access(user, key))
    }

    /// Tells who he is at any later time; `None`: he may not come in any more.
    pub fn user_lookup(&self) -> impl Fn() -> Option<Arc<User>> + use<> {
        let (name, node) = (self.user_name().to_vec(), self.state.node.clone());
        move || {
            let user = node.users().get(&name).cloned();
            user.filter(|user| user.is_on())
        }
    }

    /// Makes a connection of his that takes these commands.
    ///
    /// # Errors
    /// The process has no descriptors left outside the node's reserve.
    pub fn connect(&self, commands: &[Vec<&[u8]>]) -> io::Result<UnixStream> {
        let socket = self.state.node.connect(&self.address.ip().to_string())?;
        if !crate::rt::descriptor_budget().leaves_reserve(socket.as_raw_fd(), 0) {
            return Err(io::Error::from_raw_os_error(libc::EMFILE));
        }
        let login = self
            .login
            .iter()
            .map(|[name, password]| vec![b"AUTH", &name[..], password]);
        let mut bytes = Vec::new();
        for command in login.chain(commands.iter().cloned()) {
            crate::resp::encode_command(&command, &mut bytes);
        }
        // A request's headers are far smaller than what a socket takes without a reader.
        (&socket).write_all(&bytes)?;
        Ok(socket)
    }

    /// How many replies come before those to the commands of [`HttpSession::connect`].
    pub fn auth_reply_count(&self) -> usize {
        usize::from(self.login.is_some())
    }
}

/// Whether a user may do anything with this key.
pub fn may_access(user: &User, key: &[u8]) -> bool {
    let selectors = user.selectors().iter();
    let mut kinds = selectors.flat_map(|one| [(one, Permission::READ), (one, Permission::WRITE)]);
    kinds.any(|(one, permission)| one.may_touch(key, permission))
}

fn no_auth(text: &str) -> HttpError {
    HttpError::from_message(format!("NOAUTH {text}"))
}

/// Whose password a token is.
///
/// # Errors
/// Nobody's, or of several users. The engine says so, and takes its time for it.
async fn resolve_token(
    state: &HttpState,
    session: &Session,
    token: &[u8],
) -> Result<Vec<u8>, HttpError> {
    if let Some(name) = token_owner(state, token) {
        return Ok(name);
    }
    let auth_result = session.execute([b"AUTH", &b""[..], token]).await;
    // Meanwhile a user who is new is known here as well.
    match (token_owner(state, token), auth_result) {
        (Some(name), _) => Ok(name),
        (None, Err(error)) => Err(error.into()),
        (None, Ok(_)) => Err(no_auth("the token matches no user's password")),
    }
}

/// Whose password a token is, where that is certain. O(passwords), each in constant time.
fn token_owner(state: &HttpState, token: &[u8]) -> Option<Vec<u8>> {
    let password = Password::of(token);
    let users = state.node.users();
    let owners = users
        .iter()
        .filter(|user| !user.takes_any() && user.takes(&password));
    let names: Vec<Vec<u8>> = owners.map(|user| user.name().to_vec()).collect();
    match &names[..] {
        [name] => Some(name.clone()),
        _ => None,
    }
}
