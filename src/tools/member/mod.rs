//! `quorate member`: changes the membership or the leader and waits for the result, or checks whether a node may stop.
//!
//! The tool keeps no state. It derives each step from a new health report (`job.rs`), so an interrupted run can be
//! repeated, and a failover in between does no harm.

mod job;

use std::time::Duration;

use clap::{Arg, Command};

use crate::base::address::NodeAddress;
use crate::base::duration::SECOND;
use crate::node::health::{Member, Report, client_address};

use super::arguments::Arguments;
use super::options::{LOCAL_SERVER, SERVER_ADDRESS_HELP, connection_args, flag, option};
use super::outcome::Failure;
use super::output::{errln, outln};
use super::{EntryPoint, Tool};

use job::{Job, Pending};

pub const TOOL: Tool = Tool {
    name: "member",
    summary: "Add, remove or replace a member, move leadership, or ask if a node may stop",
    details: "\
Changes a cluster's members or leader, in any group, and waits until that is done.

  add ADDRESS          adds a running node, waits until it has caught up, and makes it a voter
  remove NODE          removes a member, after moving leadership away from it, and shuts it down
  replace NODE ADDRESS adds a node to the group of a member, and then removes that member
  transfer [NODE]      makes a voter the leader; by default the most up-to-date follower
  can-stop [NODE]      tells whether its group keeps serving without a member; by default the server

NODE is a member's address or id. Start a new node with --join. The user needs +info +raft +shutdown.",
    define_arguments,
    run: EntryPoint::Parsed(run),
};

const EXIT_STATUS_HELP: &str = "\
Exit status:
  0  done, or the node may be stopped
  1  failure
  3  the node must not be stopped; or it was removed, but could not be shut down";

const TIMEOUT_DEFAULT_S: u64 = 60;

/// The options that only some actions take.
const RESTRICTED_OPTIONS: [(&str, &[&str]); 3] = [
    ("--learner", &["add"]),
    ("--group", &["add"]),
    ("--keep-running", &["remove", "replace"]),
];

fn define_arguments(command: Command) -> Command {
    let actions = ["add", "remove", "replace", "transfer", "can-stop"];
    let timeout = format!(
        "Give up after this long without progress [default: {TIMEOUT_DEFAULT_S}; for can-stop 0]"
    );
    command
        .arg(
            Arg::new("ACTION")
                .required(true)
                .help("What to do")
                .value_parser(actions),
        )
        .arg(Arg::new("NODE").num_args(1..=2).help("The nodes concerned"))
        .arg(option(
            "--server",
            "SERVER",
            &format!("Any member of the cluster [default: {LOCAL_SERVER}]"),
        ))
        .arg(flag("--learner", "add: do not make it a voter"))
        .arg(option(
            "--group",
            "GROUP",
            "add: the group, if the node has not joined one",
        ))
        .arg(flag(
            "--keep-running",
            "remove, replace: do not shut the removed node down",
        ))
        .arg(option("--timeout", "SECONDS", &timeout))
        .args(connection_args())
        .after_help(format!("{SERVER_ADDRESS_HELP}\n\n{EXIT_STATUS_HELP}"))
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let words = Vec::from_iter(arguments.positional.iter().map(String::as_str));
    let action = words[0];
    for (name, actions) in RESTRICTED_OPTIONS {
        if arguments.has(name) && !actions.contains(&action) {
            return Err(format!("{action} does not take {name}").into());
        }
    }
    let default_s = if action == "can-stop" {
        0
    } else {
        TIMEOUT_DEFAULT_S
    };
    let job = &Job {
        server: arguments.endpoint(arguments.value("--server").unwrap_or(LOCAL_SERVER))?,
        timeout: arguments
            .duration("--timeout", SECOND)?
            .unwrap_or(Duration::from_secs(default_s)),
    };
    let shuts_down = !arguments.has("--keep-running");
    match words[..] {
        ["add", address] => {
            job.report()?;
            add(
                job,
                &address.parse()?,
                arguments.number("--group")?,
                !arguments.has("--learner"),
            )
        }
        ["remove", name] => remove(job, &resolve(job, name)?.1, shuts_down),
        ["replace", name, address] => replace(job, name, &address.parse()?, shuts_down),
        ["transfer"] => transfer(job, None),
        ["transfer", name] => transfer(job, Some(&resolve(job, name)?.1.address)),
        ["can-stop"] | ["can-stop", _] => can_stop(job, words.get(1).copied()),
        _ => Err(format!("wrong number of nodes for {action}; see --help").into()),
    }
}

/// The member with this address or id, after the id and the report of its group.
fn find<'r>(report: &'r Report, name: &str) -> Option<(u16, &'r Report, &'r Member)> {
    let is_named = |member: &&Member| {
        member.address == client_address(name) || member.id.as_deref() == Some(name)
    };
    report
        .each_group()
        .find_map(|(id, group)| Some((id, group, group.members.iter().find(is_named)?)))
}

fn not_a_member(name: &str) -> String {
    format!("{name} is not a member; quorate status lists the members")
}

fn resolve(job: &Job, name: &str) -> Result<(u16, Member), String> {
    let report = job.report()?;
    let (group, _, member) = find(&report, name).ok_or_else(|| not_a_member(name))?;
    match member.id {
        Some(_) => Ok((group, member.clone())),
        None => Err(format!("no member of group {group} answers")),
    }
}

fn add(
    job: &Job,
    address: &NodeAddress,
    group_id: Option<u64>,
    as_voter: bool,
) -> Result<(), Failure> {
    let (name, full_address) = (address.client(), address.to_string());
    let (mut applied_index, mut checkpoint_bytes_max, mut loaded_percent) = (None, 0, 0);
    let is_voter = job.repeat(|report| {
        let add_learner = |group| job.change(report, group, &["ADDPEER", &full_address, "LEARNER"]);
        let Some((id, group, member)) = find(report, &name) else {
            add_learner(choose_group(report, group_id, &name)?)?;
            return Err(Pending::Progress(format!("{name} has joined as a learner")));
        };
        if group_id.is_some_and(|wanted| wanted != u64::from(id)) {
            return Err(Pending::Failed(format!("{name} is a member of group {id}")));
        }
        if let Some(progress) = member.own.incoming_checkpoint {
            // A transfer that keeps starting over makes no progress.
            let has_advanced = progress.is_installing || progress.bytes > checkpoint_bytes_max;
            checkpoint_bytes_max = checkpoint_bytes_max.max(progress.bytes);
            let pending = if has_advanced {
                Pending::Progress
            } else {
                Pending::Blocked
            };
            return Err(pending(format!("{name} is {progress}")));
        }
        if member.reachable == Some(false) {
            // This names the cause, or replaces a former member with the same address.
            add_learner(group)?;
            return Err(Pending::Blocked(format!(
                "{name} does not answer the leader"
            )));
        }
        if let Some(percent) = member.own.eventual_loading_percent {
            let state = format!("{name} has copied {percent} % of the eventual databases");
            let has_advanced = percent > loaded_percent;
            loaded_percent = loaded_percent.max(percent);
            return Err(match has_advanced {
                true => Pending::Progress(state),
                false => Pending::Blocked(state),
            });
        }
        if !member.is_ready {
            let mut problems = group.problems.iter();
            let problem =
                problems.find(|one| group.leader.is_none() || one.member.as_ref() == Some(&name));
            let state = problem.map_or(format!("{name} is catching up"), |one| one.message.clone());
            let has_advanced =
                std::mem::replace(&mut applied_index, member.own.applied_index) < applied_index;
            return Err(if has_advanced {
                Pending::Progress(state)
            } else {
                Pending::Blocked(state)
            });
        }
        if as_voter {
            job.change(report, group, &["PROMOTE", &full_address])?;
        }
        Ok(as_voter || member.is_voter)
    })?;
    if is_voter && !as_voter {
        return Err(format!(
            "{name} has joined as a voter: run RAFT DEMOTE {name}, and repeat this command"
        )
        .into());
    }
    outln!(
        "{name} has caught up, and is a {}.",
        if is_voter { "voter" } else { "learner" }
    );
    Ok(())
}

fn choose_group<'r>(
    report: &'r Report,
    id: Option<u64>,
    name: &str,
) -> Result<&'r Report, Pending> {
    let Some(wanted) = id else {
        let advice = || {
            Pending::Blocked(format!(
                "{name} has joined no group: start it with --join, or give --group"
            ))
        };
        return Some(report)
            .filter(|report| report.groups.len() <= 1)
            .ok_or_else(advice);
    };
    let found = report.each_group().find(|(id, _)| u64::from(*id) == wanted);
    found
        .map(|(_, group)| group)
        .ok_or_else(|| Pending::Failed(format!("the cluster has no group {wanted}")))
}

fn replace(job: &Job, name: &str, address: &NodeAddress, shuts_down: bool) -> Result<(), Failure> {
    let ((group_id, old), new_name) = (resolve(job, name)?, address.client());
    let was_voter = find(&job.report()?, &new_name).is_some_and(|(.., new)| new.is_voter);
    add(job, address, Some(group_id.into()), old.is_voter)?;
    let report = job.report()?;
    let (_, group, new) = find(&report, &new_name).ok_or_else(|| not_a_member(&new_name))?;
    // A node with an empty directory takes the place of the member at its address when it joins.
    if new.address == old.address {
        if new.id == old.id {
            errln!(
                "Its id has not changed during this run: it was replaced before, or still has its old directory."
            );
        }
        return Ok(());
    }
    let voters = group
        .members
        .iter()
        .filter(|member| member.is_voter)
        .count();
    let objection = match new.is_witness() && !old.is_witness() {
        true => format!("{new_name} is a witness, which stores no data"),
        false if was_voter && old.is_voter && voters % 2 == 1 => {
            format!("{new_name} was a voter already, and the rest would tolerate fewer failures")
        }
        false => return remove(job, &old, shuts_down),
    };
    Err(format!(
        "{0} was not removed: {objection}. To remove it anyway: quorate member remove {0}",
        old.address
    )
    .into())
}

fn remove(job: &Job, member: &Member, shuts_down: bool) -> Result<(), Failure> {
    let (name, id) = (&member.address, member.id.as_deref().unwrap_or_default());
    let mut group_id = None;
    let voters = job.repeat(|report| {
        let found = find(report, id);
        group_id = group_id.or(found.map(|(id, ..)| u64::from(id)));
        let group = choose_group(report, group_id, name)?;
        // Only a leader's list proves that an attempt with an unknown outcome has succeeded.
        if found.is_some() || group.leader.is_none() || group.term.is_none() {
            job.change(report, group, &["REMOVEPEER", id])?;
        }
        Ok(group
            .members
            .iter()
            .filter(|other| other.is_voter && other.id != member.id)
            .count())
    })?;
    outln!(
        "{name} was removed. Voters left: {voters}; failures that they tolerate: {}.",
        voters.saturating_sub(1) / 2
    );
    if !shuts_down {
        return Ok(());
    }
    match job.shut_down(name, id) {
        Ok(()) => outln!("{name} is shutting down. Its data directory can then be deleted."),
        Err(_) if member.reachable == Some(false) => {
            errln!("{name} is unreachable, so it was not shut down.")
        }
        Err(reason) => {
            return Err(Failure::Incomplete(format!(
                "stop the removed node yourself: {reason}"
            )));
        }
    }
    Ok(())
}

fn transfer(job: &Job, target: Option<&str>) -> Result<(), Failure> {
    let mut former_leader = job.report()?.leader;
    let leader = job.repeat(|report| {
        let found = target
            .map(|name| find(report, name).ok_or_else(|| Pending::Failed(not_a_member(name))))
            .transpose()?;
        let group = found.map_or(report, |(_, group, _)| group);
        if let Some(leader) = &group.leader {
            let has_changed = former_leader.get_or_insert_with(|| leader.clone()) != leader;
            if target.map_or(has_changed, |name| name == leader) {
                return Ok(leader.clone());
            }
        }
        if target.is_none()
            && group
                .members
                .iter()
                .filter(|one| one.is_voter && !one.has_role("witness"))
                .count()
                == 1
        {
            return Err(Pending::Failed("no other voter can lead".into()));
        }
        let id = found.and_then(|(.., member)| member.id.as_deref());
        job.change(
            report,
            group,
            &Vec::from_iter(["TRANSFER"].into_iter().chain(id)),
        )?;
        Err(Pending::Blocked(
            "the new leader has yet to confirm its role".into(),
        ))
    })?;
    outln!("{leader} is the leader.");
    Ok(())
}

fn can_stop(job: &Job, name: Option<&str>) -> Result<(), Failure> {
    let answer = job.repeat(|report| {
        let Some((_, group, member)) = name
            .or(report.seed_id.as_deref())
            .and_then(|name| find(report, name))
        else {
            return match name {
                None if report.leader.is_some() => {
                    Ok(format!("{}, which is no member,", job.server))
                }
                None => Err(Pending::Blocked(format!("{} knows no leader", job.server))),
                Some(name) => Err(Pending::Failed(not_a_member(name))),
            };
        };
        match group.objection_to_stopping(member) {
            Some(reason) => Err(Pending::Blocked(format!(
                "{} must not be stopped: {reason}",
                member.address
            ))),
            None => Ok(member.address.clone()),
        }
    });
    if let Err(Pending::Blocked(reason)) = &answer {
        outln!("{reason}.");
        return Err(Failure::AlreadyReported(3));
    }
    outln!("{} can be stopped.", answer?);
    Ok(())
}
