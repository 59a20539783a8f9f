//! The `HOTKEYS` subcommands: their options and their report. Each core measures in `core/hot_keys.rs`.

use std::sync::Arc;

use crate::base::metrics::heaviest_keys;
use crate::base::slot::SLOTS;
use crate::client::{Client, Flow, Request};
use crate::net::resp::{Args, Error, Reply, parse_int};
use crate::node::core::engine::Engine;
use crate::node::core::hot_keys::{
    HotKeysChange, HotKeysOptions, HotKeysReport, HotKeysSummary, Load, Timestamp,
};
use crate::node::core::scatter_gather::{Continuation, CoreRequest};

use super::handlers::SessionHandlers;

pub(super) const HANDLERS: SessionHandlers = &[
    (
        "hotkeys|start",
        |engine, client, request| match parse_start(request.args) {
            Ok(options) => change(
                engine,
                client,
                request,
                HotKeysChange::Start(Arc::new(options)),
            ),
            Err(error) => engine.refuse(client, error),
        },
    ),
    ("hotkeys|stop", |engine, client, request| {
        change(engine, client, request, HotKeysChange::Stop)
    }),
    ("hotkeys|reset", |engine, client, request| {
        change(engine, client, request, HotKeysChange::Reset)
    }),
    (
        "hotkeys|get",
        |engine, client, request| match has_requests_in_flight(client) {
            true => Flow::Retry,
            false => engine.query_all_cores(
                client,
                request.id,
                CoreRequest::HotKeys,
                Continuation::HotKeys,
            ),
        },
    ),
];

fn has_requests_in_flight(client: &Client) -> bool {
    client.has_ordered_request_in_flight() || client.has_remote_request_in_flight()
}

fn change(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
    change: HotKeysChange,
) -> Flow {
    if has_requests_in_flight(client) {
        return Flow::Retry;
    }
    engine.change_all_cores(
        client,
        request.id,
        CoreRequest::ChangeHotKeys(change, Timestamp::now()),
    )
}

/// `HOTKEYS START METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS count slot ..]`
fn parse_start(args: Args<'_>) -> Result<HotKeysOptions, Error> {
    let in_range = |index: usize, max: i64, error: &'static str| {
        let number = parse_int(args.try_get(index).ok_or(Error::SYNTAX)?);
        let number = number.filter(|number| (1..=max).contains(number));
        number
            .map(|number| number as u64)
            .ok_or(Error::from_static(error))
    };
    if !args.is(2, "metrics") || args.len() == 3 {
        return Err(Error::from_static("ERR METRICS parameter is required"));
    }
    let mut index = 4 + in_range(3, 2, "ERR METRICS count must be > 0 and <= 2")? as usize;
    if index > args.len() {
        return Err(Error::from_static(
            "ERR METRICS count does not match number of metric types provided",
        ));
    }
    let mut options = HotKeysOptions {
        key_count: 10,
        sample_ratio: 1,
        ..HotKeysOptions::default()
    };
    for metric in 4..index {
        let (name, is_tracked) = match args.is(metric, "cpu") {
            true => ("CPU", &mut options.tracks_cpu),
            false if args.is(metric, "net") => ("NET", &mut options.tracks_bytes),
            false => {
                return Err(Error::from_static(
                    "ERR METRICS no valid metrics passed. Supported: CPU|NET",
                ));
            }
        };
        if std::mem::replace(is_tracked, true) {
            return Err(Error::new(format!(
                "ERR METRICS {name} defined more than once!"
            )));
        }
    }
    while index < args.len() {
        let value = index + 1;
        if args.is(index, "count") {
            options.key_count = in_range(value, 64, "ERR COUNT must be between 1 and 64")? as usize;
        } else if args.is(index, "duration") {
            let seconds = in_range(
                value,
                1_000_000,
                "ERR DURATION must be between 1 and 1000000",
            )?;
            options.duration_ms = Some(seconds * 1000);
        } else if args.is(index, "sample") {
            options.sample_ratio =
                in_range(value, i32::MAX.into(), "ERR SAMPLE ratio must be positive")?;
        } else if args.is(index, "slots") && options.slots.is_empty() {
            let count = in_range(
                value,
                SLOTS as i64,
                "ERR SLOTS count must be between 1 and 16384",
            )? as usize;
            options.slots = parse_slots(args.skip(value + 1), count)?;
            index += count;
        } else if args.is(index, "slots") {
            return Err(Error::from_static("ERR SLOTS parameter already specified"));
        } else {
            return Err(Error::SYNTAX);
        }
        index += 2;
    }
    Ok(options)
}

fn parse_slots(words: Args<'_>, count: usize) -> Result<Vec<u16>, Error> {
    if words.len() < count {
        return Err(Error::from_static("ERR not enough slot numbers provided"));
    }
    let parse = |word| {
        let slot = parse_int(word).filter(|slot| (0..SLOTS as i64).contains(slot));
        slot.map(|slot| slot as u16)
            .ok_or(Error::from_static("ERR Invalid or out of range slot"))
    };
    let mut slots = words
        .iter_from(0)
        .take(count)
        .map(parse)
        .collect::<Result<Vec<_>, _>>()?;
    slots.sort_unstable();
    match slots.windows(2).any(|pair| pair[0] == pair[1]) {
        true => Err(Error::from_static("ERR duplicate slot number")),
        false => Ok(slots),
    }
}

/// Runs of consecutive slots, each as its first and last slot, or as one slot.
fn slot_ranges(slots: &[u16]) -> Reply<'static> {
    let range = |first: u16, last: u16| {
        let ends = std::iter::once(first).chain((last != first).then_some(last));
        Reply::Array(ends.map(|slot| Reply::Int(slot.into())).collect())
    };
    let runs = slots.chunk_by(|slot, next| slot + 1 == *next);
    Reply::Array(match slots.is_empty() {
        true => vec![range(0, (SLOTS - 1) as u16)],
        false => runs.map(|run| range(run[0], run[run.len() - 1])).collect(),
    })
}

/// The reply to `HOTKEYS GET`, from the reports of all cores.
pub(super) fn report_reply<'r>(
    reports: impl Iterator<Item = &'r Option<Box<HotKeysReport>>>,
) -> Reply<'static> {
    let reports: Vec<&HotKeysReport> = reports.filter_map(Option::as_deref).collect();
    let Some(HotKeysSummary {
        options,
        start,
        end,
        ..
    }) = reports.first().map(|report| &report.summary)
    else {
        return Reply::Null;
    };
    let [mut all, mut selected, mut sampled] = [Load::default(); 3];
    for HotKeysReport { summary, .. } in &reports {
        all += summary.all_slots;
        selected += summary.selected_slots;
        sampled += summary.sampled;
    }
    let (is_active, end) = (end.is_none(), end.unwrap_or_else(Timestamp::now));
    let has_slots = !options.slots.is_empty();
    let has_samples = has_slots && options.sample_ratio > 1;
    let int = |number: u64| Reply::Int(number as i64);
    let ms = |seconds: f64| Reply::Int((seconds * 1000.0) as i64);
    let keys = |keys: Vec<(&[u8], u64)>, unit: u64| {
        let pairs = keys
            .into_iter()
            .map(|(key, weight)| [Reply::bulk_owned(key), int(weight / unit)]);
        Reply::Array(pairs.flatten().collect())
    };
    let by_ns = heaviest_keys(
        reports.iter().flat_map(|report| &report.by_ns),
        options.key_count,
    );
    let by_bytes = heaviest_keys(
        reports.iter().flat_map(|report| &report.by_bytes),
        options.key_count,
    );
    let (cpu, net) = (options.tracks_cpu, options.tracks_bytes);
    #[rustfmt::skip]
    let fields = [
        (true, "tracking-active", Reply::int_from_bool(is_active)),
        (true, "sample-ratio", int(options.sample_ratio)),
        (true, "selected-slots", slot_ranges(&options.slots)),
        (has_samples, "sampled-commands-selected-slots-us", int(sampled.ns / 1000)),
        (has_slots, "all-commands-selected-slots-us", int(selected.ns / 1000)),
        (true, "all-commands-all-slots-us", int(all.ns / 1000)),
        (has_samples, "net-bytes-sampled-commands-selected-slots", int(sampled.bytes)),
        (has_slots, "net-bytes-all-commands-selected-slots", int(selected.bytes)),
        (true, "net-bytes-all-commands-all-slots", int(all.bytes)),
        (true, "collection-start-time-unix-ms", int(start.unix_ms)),
        (true, "collection-duration-ms", int(end.monotonic_ms.saturating_sub(start.monotonic_ms))),
        (cpu, "total-cpu-time-user-ms", ms(end.cpu.user_s - start.cpu.user_s)),
        (cpu, "total-cpu-time-sys-ms", ms(end.cpu.system_s - start.cpu.system_s)),
        (net, "total-net-bytes", int(sampled.bytes)),
        (cpu, "by-cpu-time-us", keys(by_ns, 1000)),
        (net, "by-net-bytes", keys(by_bytes, 1)),
    ];
    let fields = fields.into_iter().filter(|(is_shown, ..)| *is_shown);
    let fields = fields.flat_map(|(_, name, value)| [Reply::bulk_owned(name), value]);
    Reply::Array(vec![Reply::Map(fields.collect())])
}
