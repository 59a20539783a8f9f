//! `LATENCY DOCTOR`: a text report of the latency in each stage of the write path, from queueing to the reply.

use std::fmt::Write;

use super::stages::{Stage, StageLatencies};

/// Renders each stage's latency and its percentage of the total, followed by the likely cause of the slowest stage's
/// latency.
pub fn doctor_report(stages: &StageLatencies) -> String {
    let sum_ns: u64 = stages.iter().map(|(_, stage)| stage.mean_ns()).sum();
    let Some((largest, _)) = stages
        .iter()
        .filter(|(_, histogram)| histogram.count() > 0)
        .max_by_key(|(_, histogram)| histogram.mean_ns())
    else {
        return "No writes measured since startup or the last LATENCY RESET.\n".into();
    };
    let mut text = String::from("Write latency by stage (microseconds):\n\n");
    // Writing to a string cannot fail.
    let _ = writeln!(
        text,
        "{:<8}{:>12}{:>12}{:>12}{:>12}{:>12}{:>8}",
        "stage", "batches", "mean", "p50", "p99", "max", "share"
    );
    for (stage, histogram) in stages.iter() {
        let us = |ns: u64| ns as f64 / 1000.0;
        let share = 100.0 * histogram.mean_ns() as f64 / sum_ns.max(1) as f64;
        let _ = writeln!(
            text,
            "{:<8}{:>12}{:>12.1}{:>12.1}{:>12.1}{:>12.1}{share:>7.1}%",
            stage.name(),
            histogram.count(),
            us(histogram.mean_ns()),
            us(histogram.quantile_ns(0.5)),
            us(histogram.quantile_ns(0.99)),
            us(histogram.max_ns()),
        );
    }
    let _ = writeln!(
        text,
        "\nThe slowest stage is {}: {}",
        largest.name(),
        likely_cause(largest)
    );
    text
}

fn likely_cause(stage: Stage) -> &'static str {
    match stage {
        Stage::Queue => {
            "writes queue while earlier entries commit. Under load this is normal batching; otherwise the core \
             is busy or the disk is slow."
        }
        Stage::Append => {
            "appending to the log is slow because the Raft core is busy. Give Raft its own core (raft-core \
             dedicated)."
        }
        Stage::Sync => {
            "the disk. Writes wait for fsync at durability high and all; a drive with power-loss protection is \
             faster, and durability medium or low does not wait."
        }
        Stage::Commit => "the network, or the disks of the other voters.",
        Stage::Apply => {
            "command execution. See INFO commandstats for slow commands, and add cores."
        }
        Stage::Reply => {
            "delivering replies to the clients' cores and sockets. Those cores are busy."
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doctor_names_the_slowest_stage() {
        let mut stages = StageLatencies::default();
        assert!(doctor_report(&stages).starts_with("No write"));
        stages.record(Stage::Queue, 1_000);
        stages.record(Stage::Sync, 99_000);
        let text = doctor_report(&stages);
        assert!(
            text.contains("The slowest stage is sync: the disk."),
            "{text}"
        );
        assert!(text.contains("99.0%"), "{text}");
        assert_eq!(text.lines().filter(|line| line.ends_with('%')).count(), 6);
    }
}
