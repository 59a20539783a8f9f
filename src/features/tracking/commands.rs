//! `CLIENT TRACKING`, `CLIENT CACHING` and `CLIENT TRACKINGINFO`.

use crate::client::{Client, Clients, Flow, Request, reply_now};
use crate::command::Spec;
use crate::command::session::{self, Redirect, RedirectLookup, TrackingMode};
use crate::data::acl::User;
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::exchange::Tracking;

/// The options of `CLIENT TRACKING`.
#[derive(Default)]
struct TrackingOptions<'a> {
    is_bcast: bool,
    is_optin: bool,
    is_optout: bool,
    no_loop: bool,
    redirect: Option<i64>,
    prefixes: Vec<&'a [u8]>,
}

impl<'a> TrackingOptions<'a> {
    /// Reads `[REDIRECT id] [PREFIX p ..] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`.
    fn parse(args: Args<'a>) -> Result<TrackingOptions<'a>, Error> {
        let mut options = TrackingOptions::default();
        let mut index = 3;
        while index < args.len() {
            let value = args.try_get(index + 1);
            match value {
                Some(id) if args.is(index, "redirect") => {
                    if options.redirect.is_some() {
                        let message = "ERR A client can only redirect to a single other client";
                        return Err(Error::from_static(message));
                    }
                    options.redirect = Some(parse_int(id).ok_or(Error::NOT_INTEGER)?);
                    index += 1;
                }
                Some(prefix) if args.is(index, "prefix") => {
                    options.prefixes.push(prefix);
                    index += 1;
                }
                _ if args.is(index, "bcast") => options.is_bcast = true,
                _ if args.is(index, "optin") => options.is_optin = true,
                _ if args.is(index, "optout") => options.is_optout = true,
                _ if args.is(index, "noloop") => options.no_loop = true,
                _ => return Err(Error::SYNTAX),
            }
            index += 1;
        }
        Ok(options)
    }

    /// Validates the options against the current mode, `before`, and returns the new mode.
    fn resolve_mode(&self, before: TrackingMode) -> Result<TrackingMode, Error> {
        let was_bcast = before == TrackingMode::Broadcast;
        let flips_opt = (self.is_optin && before == TrackingMode::OptOut)
            || (self.is_optout && before == TrackingMode::OptIn);
        let message = if !self.is_bcast && !self.prefixes.is_empty() {
            "ERR PREFIX option requires BCAST mode to be enabled"
        } else if before != TrackingMode::Off && was_bcast != self.is_bcast {
            "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        } else if self.is_bcast && (self.is_optin || self.is_optout) {
            "ERR OPTIN and OPTOUT are not compatible with BCAST"
        } else if self.is_optin && self.is_optout {
            "ERR You can't specify both OPTIN mode and OPTOUT mode"
        } else if flips_opt {
            "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        } else {
            return Ok(match (self.is_bcast, self.is_optin, self.is_optout) {
                (true, ..) => TrackingMode::Broadcast,
                (_, true, _) => TrackingMode::OptIn,
                (.., true) => TrackingMode::OptOut,
                _ => TrackingMode::Reads,
            });
        };
        Err(Error::from_static(message))
    }
}

impl Tracking {
    /// Handles `CLIENT TRACKING ON|OFF [option ..]`. With `REDIRECT`, it calls `find_target` to look up the target
    /// client id on all cores and nodes, and returns `Flow::Retry` until they have responded.
    ///
    /// # Errors
    /// With `BCAST`, the user's ACL rules do not allow reading every key that starts with the given prefixes.
    pub fn handle_tracking_command(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        find_target: impl FnOnce(u64),
    ) -> Result<Flow, Error> {
        let Request { id, args, .. } = request;
        let options = match TrackingOptions::parse(args) {
            Ok(options) => options,
            Err(error) => return Ok(reply_now(client, Err(error))),
        };
        if options.is_bcast && !may_track_prefixes(client, &options.prefixes) {
            let message = "NOPERM No permissions to access a key";
            return Err(Error::from_static(message));
        }
        let lookup = &mut client.session.tracking.redirect_lookup;
        let redirect = match (options.redirect, *lookup) {
            (None, _) => None,
            (Some(session), None) => {
                *lookup = Some(RedirectLookup::Pending);
                find_target(session as u64);
                return Ok(Flow::Retry);
            }
            (_, Some(RedirectLookup::Pending)) => return Ok(Flow::Retry),
            (_, Some(RedirectLookup::NotFound)) => {
                *lookup = None;
                let message = "ERR The client ID you want redirect to does not exist";
                return Ok(reply_now(client, Err(Error::from_static(message))));
            }
            (_, Some(RedirectLookup::Found(redirect))) => {
                *lookup = None;
                Some(redirect)
            }
        };
        let done = if args.is(2, "on") {
            self.start_tracking(client, id, &options, redirect)
        } else if args.is(2, "off") {
            self.end_tracking(client, id);
            Ok(())
        } else {
            Err(Error::SYNTAX)
        };
        Ok(reply_now(client, done.map(|()| Reply::Ok)))
    }

    fn start_tracking(
        &mut self,
        client: &mut Client,
        id: u64,
        options: &TrackingOptions<'_>,
        redirect: Option<Redirect>,
    ) -> Result<(), Error> {
        let tracking = &mut client.session.tracking;
        let mode = options.resolve_mode(tracking.mode())?;
        let mut prefixes = &options.prefixes[..];
        if let Some(refused) = self.prefixes.check_overlap(id, prefixes) {
            return Err(refused);
        }
        if mode == TrackingMode::Broadcast && prefixes.is_empty() {
            prefixes = &[b""];
        }
        let bytes = tracking.prefix_bytes
            + prefixes
                .iter()
                .map(|one| prefix_memory_bytes(one))
                .sum::<usize>();
        *tracking = session::Tracking::new(mode, options.no_loop, redirect);
        tracking.prefix_bytes = bytes;
        self.prefixes.register(id, prefixes);
        client.needs_cleanup = true;
        Ok(())
    }

    /// Turns tracking off for a connection, if it is on.
    pub fn end_tracking(&mut self, client: &mut Client, id: u64) {
        if client.session.tracking.is_on() {
            client.session.tracking = session::Tracking::default();
            self.remove_client(id);
        }
    }

    /// Finds the connection of this core whose `CLIENT ID` is `session_id`, as a target for `REDIRECT`.
    pub fn find_client(&self, session_id: u64, clients: &mut impl Clients) -> Option<Redirect> {
        let mut found = None;
        clients.for_each(&mut |view| {
            if view.session.id == session_id {
                found = Some(Redirect {
                    session_id,
                    core: self.core,
                    client: view.id,
                    route: None,
                });
            }
        });
        found
    }

    /// The reply to `CLIENT TRACKINGINFO` for connection `id`.
    pub fn tracking_info_reply(&self, client: &Client, id: u64) -> Reply<'static> {
        let prefixes = self.prefixes.client_prefixes(id).into_iter().flatten();
        Reply::Map(vec![
            Reply::bulk(b"flags"),
            Reply::Set(tracking_info_flags(&client.session.tracking)),
            Reply::bulk(b"redirect"),
            Reply::Int(client.session.tracking.redirect_client_id()),
            Reply::bulk(b"prefixes"),
            Reply::bulks(prefixes.map(|prefix| prefix.to_vec())),
        ])
    }

    /// Whether `user` may read every key that starts with one of the `BCAST` prefixes that connection `id` tracks.
    pub fn are_prefixes_permitted(&self, id: u64, user: &User) -> bool {
        let mut prefixes = self.prefixes.client_prefixes(id).into_iter().flatten();
        prefixes.all(|prefix| may_read_prefix(user, prefix))
    }
}

fn may_read_prefix(user: &User, prefix: &[u8]) -> bool {
    let mut selectors = user.selectors().iter();
    selectors.any(|one| one.may_read_keys_with_prefix(prefix))
}

/// Whether a connection may read every key with one of these prefixes. An empty list means all keys.
fn may_track_prefixes(client: &Client, prefixes: &[&[u8]]) -> bool {
    let login = &client.session.login;
    match (login.user().filter(|_| !login.is_unrestricted()), prefixes) {
        (None, _) => true,
        (Some(user), []) => may_read_prefix(user, b""),
        (Some(user), prefixes) => prefixes.iter().all(|prefix| may_read_prefix(user, prefix)),
    }
}

/// Approximate memory that a prefix takes in its core's tables.
fn prefix_memory_bytes(prefix: &[u8]) -> usize {
    prefix.len() + 200
}

/// `CLIENT CACHING YES|NO`
///
/// # Errors
/// The argument is invalid, or the connection is not tracking in the required mode (`OPTIN` for `YES`, `OPTOUT` for
/// `NO`).
pub fn set_caching_override(tracking: &mut session::Tracking, args: Args<'_>) -> Result<(), Error> {
    let message = if !tracking.is_on() {
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT \
         mode enabled"
    } else if args.is(2, "yes") && tracking.mode() != TrackingMode::OptIn {
        "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
    } else if args.is(2, "no") && tracking.mode() != TrackingMode::OptOut {
        "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."
    } else if args.is(2, "yes") || args.is(2, "no") {
        tracking.update_caching_override(true);
        return Ok(());
    } else {
        return Err(Error::SYNTAX);
    };
    Err(Error::from_static(message))
}

/// Clears the `CLIENT CACHING` override after a request. The override lasts for a whole transaction, and `CLIENT`
/// subcommands do not consume it.
#[cold]
pub fn clear_caching_override(client: &mut Client, spec: Option<&Spec>, flow: Flow) {
    let is_client_command = spec.is_some_and(|spec| spec.name.starts_with("client|"));
    if flow != Flow::Retry && !is_client_command && client.session.transaction.is_none() {
        client.session.tracking.update_caching_override(false);
    }
}

fn tracking_info_flags(tracking: &session::Tracking) -> Vec<Reply<'static>> {
    let mode = tracking.mode();
    let has_caching_override = tracking.has_caching_override();
    let names = [
        (tracking.is_on(), "on"),
        (!tracking.is_on(), "off"),
        (mode == TrackingMode::Broadcast, "bcast"),
        (mode == TrackingMode::OptIn, "optin"),
        (
            mode == TrackingMode::OptIn && has_caching_override,
            "caching-yes",
        ),
        (mode == TrackingMode::OptOut, "optout"),
        (
            mode == TrackingMode::OptOut && has_caching_override,
            "caching-no",
        ),
        (tracking.no_loop, "noloop"),
        (tracking.is_redirect_broken, "broken_redirect"),
    ];
    let names = names.into_iter().filter(|(is, _)| *is);
    names
        .map(|(_, name)| Reply::bulk(name.as_bytes()))
        .collect()
}
