//! `LCS`: the longest common subsequence of two strings.

use std::borrow::Cow;

use crate::base::limits::BULK_BYTES_MAX;
use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::net::resp::{Args, Error, Reply, parse_int};

/// A substring common to both strings: its first and last offset in each.
type Match = ([usize; 2], [usize; 2]);

struct LcsOptions {
    length_only: bool,
    with_indexes: bool,
    match_length_min: i64,
    with_match_lengths: bool,
}

pub(super) fn lcs<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let context = &*context;
    let text = |key| match context.read_string(key) {
        Ok(None) => Ok(Cow::Borrowed(&b""[..])),
        Ok(Some(text)) => Ok(text.as_bytes()),
        Err(_) => Err(Error::from_static(
            "ERR The specified keys must contain string values",
        )),
    };
    let (a, b) = (text(args.get(1))?, text(args.get(2))?);
    let options = parse_options(args)?;
    let cells = (a.len() + 1).saturating_mul(b.len() + 1);
    if cells.saturating_mul(size_of::<u32>()) > BULK_BYTES_MAX {
        return Err(Error::from_static(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    let lengths = build_length_table(&a, &b);
    let total = lengths.last().copied().unwrap_or(0) as usize;
    if options.length_only {
        return Ok(Reply::count(total));
    }
    let (common, matches) = backtrack(&a, &b, &lengths);
    if !options.with_indexes {
        return Ok(Reply::bulk_owned(common));
    }
    let replies = matches.into_iter().filter_map(|(in_a, in_b)| {
        let length = in_a[1] - in_a[0] + 1;
        if (length as i64) < options.match_length_min {
            return None;
        }
        let span =
            |[first, last]: [usize; 2]| Reply::Array(vec![Reply::count(first), Reply::count(last)]);
        let mut parts = vec![span(in_a), span(in_b)];
        if options.with_match_lengths {
            parts.push(Reply::count(length));
        }
        Some(Reply::Array(parts))
    });
    Ok(Reply::Map(vec![
        Reply::bulk(b"matches"),
        Reply::Array(replies.collect()),
        Reply::bulk(b"len"),
        Reply::count(total),
    ]))
}

fn parse_options(args: Args<'_>) -> Result<LcsOptions, Error> {
    let mut options = LcsOptions {
        length_only: false,
        with_indexes: false,
        match_length_min: 0,
        with_match_lengths: false,
    };
    let mut arg_index = 3;
    while arg_index < args.len() {
        if args.is(arg_index, "idx") {
            options.with_indexes = true;
        } else if args.is(arg_index, "len") {
            options.length_only = true;
        } else if args.is(arg_index, "withmatchlen") {
            options.with_match_lengths = true;
        } else if args.is(arg_index, "minmatchlen") && arg_index + 1 < args.len() {
            options.match_length_min =
                parse_int(args.get(arg_index + 1)).ok_or(Error::NOT_INTEGER)?;
            arg_index += 1;
        } else {
            return Err(Error::SYNTAX);
        }
        arg_index += 1;
    }
    if options.with_indexes && options.length_only {
        return Err(Error::from_static(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    Ok(options)
}

/// Builds the dynamic programming table: the LCS length of every pair of prefixes, in `a.len() + 1` rows and
/// `b.len() + 1` columns.
fn build_length_table(a: &[u8], b: &[u8]) -> Vec<u32> {
    let width = b.len() + 1;
    let mut lengths = vec![0; (a.len() + 1) * width];
    for i in 1..=a.len() {
        for j in 1..=b.len() {
            lengths[i * width + j] = if a[i - 1] == b[j - 1] {
                lengths[(i - 1) * width + j - 1] + 1
            } else {
                lengths[(i - 1) * width + j].max(lengths[i * width + j - 1])
            };
        }
    }
    lengths
}

/// Returns the longest common subsequence, and the contiguous substrings that it consists of. They are ordered from
/// last to first, as Redis lists them.
fn backtrack(a: &[u8], b: &[u8], lengths: &[u32]) -> (Vec<u8>, Vec<Match>) {
    let width = b.len() + 1;
    let (mut i, mut j) = (a.len(), b.len());
    let (mut common, mut matches) = (Vec::new(), Vec::<Match>::new());
    while i > 0 && j > 0 {
        if a[i - 1] == b[j - 1] {
            (i, j) = (i - 1, j - 1);
            common.push(a[i]);
            match matches.last_mut() {
                Some(([first_a, _], [first_b, _])) if *first_a == i + 1 && *first_b == j + 1 => {
                    (*first_a, *first_b) = (i, j);
                }
                _ => matches.push(([i, i], [j, j])),
            }
        } else if lengths[(i - 1) * width + j] > lengths[i * width + j - 1] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    common.reverse();
    (common, matches)
}
