//! Builds the replies of the `LATENCY` subcommands from recorded measurements, without side effects.

use crate::base::metrics::{CommandStats, LatencyEvent, LatencyEvents, StageLatencies};
use crate::net::resp::{Args, Error, Reply};

/// The height of a `LATENCY GRAPH` chart, in text lines.
const GRAPH_HEIGHT_LINES: u64 = 4;

/// `LATENCY HISTOGRAM [command ..]`: the call count and cumulative latency buckets (in microseconds) of each command
/// that has been called, in Redis' format. Without arguments, all commands are reported. The name of a container
/// command, such as `CONFIG`, selects all its subcommands.
pub fn histogram(args: Args<'_>, commands: &[(&'static str, CommandStats)]) -> Reply<'static> {
    let is_selected = |name: &str| {
        args.len() == 2
            || args.iter_from(2).any(|word| {
                let container = name.split('|').next().unwrap_or(name);
                word.eq_ignore_ascii_case(name.as_bytes())
                    || word.eq_ignore_ascii_case(container.as_bytes())
            })
    };
    Reply::Map(
        commands
            .iter()
            .filter(|(name, _)| is_selected(name))
            .filter_map(|(name, stats)| Some((name, stats.latency.as_ref()?)))
            .flat_map(|(name, latency)| {
                let counts = latency
                    .cumulative_counts()
                    .into_iter()
                    .flat_map(|(bound_ns, count)| {
                        [
                            Reply::Int((bound_ns / 1000) as i64),
                            Reply::Int(count as i64),
                        ]
                    })
                    .collect();
                let of_command = Reply::Map(vec![
                    Reply::bulk(b"calls"),
                    Reply::Int(latency.count() as i64),
                    Reply::bulk(b"histogram_usec"),
                    Reply::Map(counts),
                ]);
                [Reply::bulk(name.as_bytes()), of_command]
            })
            .collect(),
    )
}

/// `LATENCY STAGES`: for each stage of the write path (queue, append, sync, commit, apply, reply), the number of write
/// batches measured and their mean, p50, p99, p99.9 and maximum latency in nanoseconds.
pub fn stages(stages: &StageLatencies) -> Reply<'static> {
    Reply::Map(
        stages
            .iter()
            .flat_map(|(stage, histogram)| {
                let fields = [
                    ("count", histogram.count()),
                    ("mean_ns", histogram.mean_ns()),
                    ("p50_ns", histogram.quantile_ns(0.5)),
                    ("p99_ns", histogram.quantile_ns(0.99)),
                    ("p99.9_ns", histogram.quantile_ns(0.999)),
                    ("max_ns", histogram.max_ns()),
                ];
                let fields = fields.into_iter().flat_map(|(name, value)| {
                    [Reply::bulk(name.as_bytes()), Reply::Int(value as i64)]
                });
                [
                    Reply::bulk(stage.name().as_bytes()),
                    Reply::Map(fields.collect()),
                ]
            })
            .collect(),
    )
}

/// `LATENCY LATEST`: each event's name, the time and latency of its last sample, and its maximum latency.
pub fn latest(events: &LatencyEvents) -> Reply<'static> {
    let events = events.iter().filter_map(|event| {
        let (time_s, ms) = *event.samples.back()?;
        Some(Reply::Array(vec![
            Reply::bulk(event.name.as_bytes()),
            Reply::Int(time_s as i64),
            Reply::Int(ms as i64),
            Reply::Int(event.max_latency_ms as i64),
        ]))
    });
    Reply::Array(events.collect())
}

fn find_event<'e>(events: &'e LatencyEvents, name: &[u8]) -> Option<&'e LatencyEvent> {
    events.iter().find(|event| event.name.as_bytes() == name)
}

/// `LATENCY HISTORY event`: (time, latency) pairs; empty for an unknown event.
pub fn history(events: &LatencyEvents, name: &[u8]) -> Reply<'static> {
    let samples = find_event(events, name)
        .into_iter()
        .flat_map(|event| &event.samples);
    let pair = |&(time_s, ms): &(u64, u64)| {
        Reply::Array(vec![Reply::Int(time_s as i64), Reply::Int(ms as i64)])
    };
    Reply::Array(samples.map(pair).collect())
}

/// `LATENCY GRAPH event`: an ASCII bar chart with one column per sample, scaled between the lowest and the highest
/// latency. Each sample's age is printed below its column.
pub fn graph(events: &LatencyEvents, name: &[u8], now_s: u64) -> Reply<'static> {
    let Some(event) = find_event(events, name) else {
        let name = String::from_utf8_lossy(name);
        let text = format!("ERR No samples available for event '{name}'");
        return Reply::Error(Error::new(text));
    };
    let latencies = || event.samples.iter().map(|(_, ms)| *ms);
    let (low, high) = (
        latencies().min().unwrap_or(0),
        latencies().max().unwrap_or(0),
    );
    let mut text = format!(
        "{name} - high {high} ms, low {low} ms (all time high {} ms)\n{}\n",
        event.max_latency_ms,
        "-".repeat(80),
        name = event.name,
    );
    // Each character cell of a column is full (`|`), empty, or the top of the bar. The top is drawn with one of three
    // glyphs, depending on how much of the cell the bar fills.
    let glyphs = ['_', 'o', '#'];
    let steps = GRAPH_HEIGHT_LINES * glyphs.len() as u64;
    for line in (0..GRAPH_HEIGHT_LINES).rev() {
        let below = line * glyphs.len() as u64;
        let column = |ms: u64| {
            let step = ((ms - low) * steps / (high - low).max(1)).min(steps - 1);
            let above = step.checked_sub(below);
            above.map_or(' ', |above| *glyphs.get(above as usize).unwrap_or(&'|'))
        };
        text.extend(latencies().map(column));
        text.push('\n');
    }
    let ages: Vec<Vec<char>> = event
        .samples
        .iter()
        .map(|(time_s, _)| format_age(now_s.saturating_sub(*time_s)).chars().collect())
        .collect();
    for line in 0..ages.iter().map(Vec::len).max().unwrap_or(0) {
        text.push('\n');
        text.extend(ages.iter().map(|age| age.get(line).unwrap_or(&' ')));
    }
    text.push('\n');
    Reply::Verbatim(text)
}

/// Formats a duration in the largest unit that fits.
fn format_age(seconds: u64) -> String {
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::metrics::{Stage, StageLatencies};
    use crate::command::golden::grammar::with_line_args;
    use crate::net::resp::{Protocol, encode};

    fn render(reply: &Reply<'_>, protocol: Protocol) -> String {
        let mut out = Vec::new();
        encode(reply, protocol, &mut out);
        String::from_utf8(out).unwrap().replace("\r\n", " ")
    }

    #[test]
    fn latency_histogram_reply_matches_redis() {
        let stats = |latencies: &[u64]| {
            let mut stats = CommandStats::default();
            for ns in latencies {
                stats.latency.get_or_insert_default().record(*ns);
            }
            stats
        };
        let commands = [
            ("set", stats(&[12_031])),
            ("get", CommandStats::default()),
            ("config|get", stats(&[7_000, 30_000])),
        ];
        let run = |line: &str, protocol| {
            with_line_args(line, |args| render(&histogram(args, &commands), protocol))
        };
        assert_eq!(
            run("latency histogram SET", Protocol::Resp2),
            "*2 $3 set *4 $5 calls :1 $14 histogram_usec *2 :16 :1 "
        );
        assert_eq!(
            run("latency histogram config", Protocol::Resp3),
            "%1 $10 config|get %2 $5 calls :2 $14 histogram_usec %2 :8 :1 :32 :2 "
        );
        assert_eq!(run("latency histogram get nosuch", Protocol::Resp2), "*0 ");
        assert!(run("latency histogram", Protocol::Resp3).starts_with("%2 "));
    }

    #[test]
    fn latency_graph_has_one_column_per_sample() {
        let mut events = LatencyEvents::default();
        for (time_s, ms) in [(940, 34), (998, 50), (1000, 31)] {
            events.record("command", time_s, ms);
        }
        let Reply::Verbatim(text) = graph(&events, b"command", 1000) else {
            panic!("no graph")
        };
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines[0],
            "command - high 50 ms, low 31 ms (all time high 50 ms)"
        );
        assert_eq!(lines[2..], [" # ", " | ", " | ", "o|_", "", "120", "mss"]);
        assert!(matches!(graph(&events, b"fork", 1000), Reply::Error(_)));
    }

    #[test]
    fn latency_stages_replies_with_a_map_per_stage() {
        let mut measured = StageLatencies::default();
        measured.record(Stage::Queue, 1_000);
        let text = render(&stages(&measured), Protocol::Resp3);
        assert!(
            text.starts_with("%6 $5 queue %6 $5 count :1 $7 mean_ns :1000 "),
            "{text}"
        );
    }
}
