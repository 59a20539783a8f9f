//! `quorate restore` from an archive.

use clap::Arg;

use crate::base::clock::format_rfc3339;
use crate::base::config::Config;
use crate::base::limits::CORES_MAX;
use crate::base::slot_set::SlotSet;

use crate::node::restore::{RestoreOptions, RestorePlan, RestoreSummary, Target, restore};
use crate::storage::archive::Inventory;
use crate::tools::arguments::Arguments;
use crate::tools::new_directory::NewDirectory;
use crate::tools::options::option;
use crate::tools::outcome::{ALLOW_PARTIAL, Failure, Omissions};
use crate::tools::output::outln;
use crate::tools::progress::Progress;

use super::{group_option, read_one_cluster, time_option};

pub fn options() -> [Arg; 6] {
    let until = "Include the writes up to this time, such as '2027-01-05 14:03 UTC',\n'10 minutes ago' or latest";
    [
        option("--until", "TIME", until),
        option(
            "--before-index",
            "N",
            "Stop before this entry; `quorate log` finds it",
        ),
        option(
            "--group",
            "ID",
            "That entry's group; the others stop before its time",
        ),
        option(
            "--timeline",
            "N",
            "That entry's timeline, if several have the index",
        ),
        option(
            "--cores",
            "N",
            "Threads that replay the log [default: the number of CPUs]",
        ),
        option(
            "--skip-scripts-of-entry",
            "[GROUP:]N",
            "If the cluster ran with this setting",
        ),
    ]
    .map(|option| option.help_heading("From an archive"))
}

pub fn is_requested(arguments: &Arguments) -> bool {
    options()
        .iter()
        .any(|option| arguments.has(option.get_id().as_str()))
}

pub fn run(arguments: &Arguments, slots: Option<SlotSet>) -> Result<(), Failure> {
    let ([archive], Some(path), false) = (
        &arguments.positional[..],
        arguments.value("--dir"),
        arguments.has("--to"),
    ) else {
        return Err("a restore from an archive takes one ARCHIVE and --dir, but no --to".into());
    };
    let directory = NewDirectory::check(path)?;
    let cpus = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(CORES_MAX);
    let options = RestoreOptions {
        config: Config::from_pairs(&[
            ("dir".into(), directory.staging_path().display().to_string()),
            ("port".into(), "0".into()),
        ])
        .map_err(|error| error.to_string())?,
        shards: arguments
            .number("--cores")?
            .map_or(cpus, |cores| cores as usize),
        slots: slots.clone().unwrap_or_else(SlotSet::all),
        allows_missing_slots: arguments.has(ALLOW_PARTIAL),
        skipped_scripts: arguments
            .value("--skip-scripts-of-entry")
            .map(parse_skipped_entry)
            .transpose()?,
    };
    if !(1..=CORES_MAX).contains(&options.shards) {
        return Err(format!("--cores must be between 1 and {CORES_MAX}").into());
    }

    let groups = read_one_cluster(archive)?;
    let partial = (slots.is_some() || options.allows_missing_slots).then_some(&options.slots);
    let mut plan = RestorePlan::new(&groups, target(arguments, &groups)?, partial)?;
    print_plan(&plan);
    let planned = (plan.withheld_entries, plan.cuts.len());
    let mut progress = Progress::start("restoring", plan.stored_bytes()).counting("entries");
    let recorded = slots.filter(|_| !options.allows_missing_slots);
    let summary = directory.fill(|| {
        recorded.map_or(Ok(()), |slots| directory.record_slots(&slots))?;
        restore(&mut plan, &options, &mut |entries, bytes| {
            progress.update_batch(entries, bytes)
        })
    })?;
    progress.finish(summary.entries, plan.stored_bytes());
    if planned != (plan.withheld_entries, plan.cuts.len()) {
        outln!("the groups' clocks have differed, so the restore has started over:");
        print_plan(&plan);
    }
    print_summary(&summary);
    outln!("start a node with it: quorate --dir {path}");
    let mut omissions = Omissions::default();
    summary
        .omissions
        .iter()
        .for_each(|omission| omissions.add_once(omission));
    if summary.divergences.is_empty() {
        return omissions.finish(arguments);
    }
    // `--allow-partial` does not accept this: some clusters need it for every restore.
    omissions.print();
    Err(Failure::Incomplete(summary.divergences.join("; ")))
}

fn print_plan(plan: &RestorePlan) {
    for cut in &plan.cuts {
        outln!(
            "restoring group {} to before index {}",
            cut.group(),
            cut.index
        );
    }
    if plan.withheld_entries > 0 {
        outln!(
            "that is {} entries earlier, to keep transactions over several groups atomic",
            plan.withheld_entries
        );
    }
}

fn parse_skipped_entry(text: &str) -> Result<(u16, u64), &'static str> {
    let (group, index) = text.split_once(':').unwrap_or(("0", text));
    group
        .parse()
        .ok()
        .zip(index.parse().ok())
        .ok_or("--skip-scripts-of-entry takes an index, or GROUP:INDEX")
}

fn target(arguments: &Arguments, groups: &[Inventory]) -> Result<Target, String> {
    if arguments
        .values("--until")
        .chain(arguments.values("--before-index"))
        .count()
        != 1
    {
        return Err(
            "a restore from an archive needs exactly one of --until and --before-index".into(),
        );
    }
    let (group, timeline) = (
        group_option(arguments, groups)?,
        arguments.number("--timeline")?,
    );
    match arguments.number("--before-index")? {
        Some(index) => {
            let group = group.or((groups.len() == 1).then_some(groups[0].folder.group));
            let group = group
                .ok_or("each group has its own indexes: add --group, as `quorate log` shows it")?;
            Ok(Target::BeforeIndex {
                group,
                timeline,
                index,
            })
        }
        None if group.is_some() || timeline.is_some() => Err(
            "--group and --timeline need --before-index; --slots restores a part of the cluster"
                .into(),
        ),
        None if arguments
            .required("--until")?
            .eq_ignore_ascii_case("latest") =>
        {
            Ok(Target::Latest)
        }
        None => Ok(Target::Until(
            time_option(arguments, "--until")?.expect("--until is present"),
        )),
    }
}

fn print_summary(summary: &RestoreSummary) {
    match summary.last_entry_ms {
        0 => outln!("{} keys restored", summary.keys),
        time_ms => outln!(
            "{} keys restored; the last entry is from {}",
            summary.keys,
            format_rfc3339(time_ms)
        ),
    }
    if summary.expired_keys > 0 {
        outln!("{} more keys have expired by now", summary.expired_keys);
    }
    if summary.was_replica {
        outln!("the cluster was a replica then; the new one is not");
    }
}
