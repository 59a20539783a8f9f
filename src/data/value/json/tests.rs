//! Tests documents against a plain model, and the parsers against `serde_json` and mutated input.

use super::*;
use crate::base::limits::JSON_DEPTH_MAX;
use crate::data::value::parts::tests::Subject;
use crate::rt::test_rng::{TestRng, scaled_rounds};

/// A document as ordinary vectors. A scalar is its text.
#[derive(Clone, PartialEq, Debug)]
enum Model {
    Scalar(String),
    Container(bool, Vec<(String, Model)>),
}

const SCALARS: [&str; 16] = [
    "null",
    "true",
    "false",
    "0",
    "111",
    "112",
    "-1",
    "-9223372036854775808",
    "18446744073709551615",
    "1.0",
    "-0.0",
    "0.000123",
    "0.30000000000000004",
    "1e308",
    r#""""#,
    r#""é\n\u0001\"\\""#,
];

impl Model {
    /// A value of very roughly `size` scalars.
    fn random(rng: &mut TestRng, size: usize, depth: usize) -> Model {
        match rng.below(200) {
            _ if size > 1 && depth > 0 => {
                let (is_object, count) = (rng.below(2) == 0, [1, 3, size][rng.below(3usize)]);
                let items = Model::random_items(rng, (is_object, count), size / count, depth - 1);
                Model::Container(is_object, items)
            }
            0 => Model::Scalar(format!("\"{}\"", "x".repeat(rng.below(6000)))),
            1..10 if depth > 0 => Model::Container(rng.below(2) == 0, Vec::new()),
            _ => Model::Scalar(SCALARS[rng.below(SCALARS.len())].into()),
        }
    }

    fn random_items(
        rng: &mut TestRng,
        (is_object, count): (bool, usize),
        size: usize,
        depth: usize,
    ) -> Vec<(String, Model)> {
        let item = |_| {
            let width = if rng.below(300) == 0 { 900 } else { 0 };
            let name = format!("{:0width$x}", rng.below(u64::MAX));
            let name = if is_object { name } else { String::new() };
            (name, Model::random(rng, size, depth))
        };
        (0..count).map(item).collect()
    }

    fn text(&self) -> String {
        let (is_object, items) = match self {
            Model::Scalar(text) => return text.clone(),
            Model::Container(is_object, items) => (is_object, items.iter()),
        };
        let items = Vec::from_iter(items.map(|(name, value)| match is_object {
            true => format!("\"{name}\":{}", value.text()),
            false => value.text(),
        }));
        match is_object {
            true => format!("{{{}}}", items.join(",")),
            false => format!("[{}]", items.join(",")),
        }
    }

    fn packed(&self) -> Vec<u8> {
        Parsed::new(self.text().as_bytes()).unwrap().bytes
    }

    fn at(&mut self, location: &[u32]) -> &mut Model {
        location.iter().fold(self, |model, position| match model {
            Model::Container(_, items) => &mut items[*position as usize].1,
            Model::Scalar(_) => panic!("no such location"),
        })
    }

    /// Checks the lookups by position and by name.
    fn check_lookups(&self, node: Node<'_>) {
        let Model::Container(is_object, items) = self else {
            return;
        };
        assert!(node.member(b"missing").is_none() && node.child(items.len()).is_none());
        for (position, (name, value)) in items.iter().enumerate() {
            let child = node.child(position).unwrap();
            if *is_object {
                let (found_at, member) = node.member(name.as_bytes()).unwrap();
                assert_eq!(
                    (found_at, member.packed_len()),
                    (position, child.packed_len())
                );
            }
            value.check_lookups(child);
        }
    }
}

/// Applies a random edit to `json`, and to `model` if there is one.
fn edit_at_random(json: &mut Json, model: Option<&mut Model>, rng: &mut TestRng, grows: bool) {
    let (mut location, mut node) = (Vec::new(), json.root());
    while let Content::Array(len @ 1..) | Content::Object(len @ 1..) = node.content()
        && rng.below(4) > 0
    {
        let position = [0, len - 1, rng.below(len)][rng.below(3usize)];
        location.push(position as u32);
        node = node.child(position).unwrap();
    }
    let depth = 6usize.saturating_sub(location.len());
    let size = if rng.below(60) == 0 {
        1500
    } else {
        1 + rng.below(3)
    };
    let model = model.map(|model| model.at(&location));
    let (is_object, len) = match node.content() {
        Content::Array(len) if location.is_empty() || rng.below(50) > 0 => (false, len),
        Content::Object(len) if location.is_empty() || rng.below(50) > 0 => (true, len),
        _ => {
            let value = Model::random(rng, size, depth);
            json.apply(&location, &Edit::Replace(value.packed().into()));
            return model.into_iter().for_each(|model| *model = value.clone());
        }
    };
    let (mut start, mut removed_count, mut added) = (rng.below(len + 1), 0, Vec::new());
    if rng.below(10) < if grows { 8 } else { 1 } {
        start = if is_object || rng.below(2) == 0 {
            len
        } else {
            start
        };
        let [count, size] = [[size, 1], [1, size]][rng.below(2usize)];
        added = Model::random_items(rng, (is_object, count), size, depth);
    } else {
        removed_count = rng.below(len - start + 1).min(size);
    }
    let mut items = Items::default();
    for (name, value) in &added {
        match is_object {
            true => items.push_member(name.as_bytes(), &value.packed()),
            false => items.push_element(&value.packed()),
        }
    }
    let removed = start..start + removed_count;
    json.apply(&location, &Edit::Splice(removed.clone(), items));
    if let Some(Model::Container(_, items)) = model {
        items.splice(removed, added);
    }
}

impl Subject for Json {
    fn new() -> Json {
        Json::from_packed(&Model::random(&mut TestRng(1), 5000, 1).packed())
    }

    fn mutate(&mut self, rng: &mut TestRng, grows: bool) {
        edit_at_random(self, None, rng, grows);
    }
}

fn text_of(json: &Json) -> String {
    format!("{json:?}")
}

/// Builds a document and its text from randomly cut parts of `packed`.
fn decode_in_parts(mut packed: &[u8], rng: &mut TestRng) -> Option<(Json, Vec<u8>)> {
    let (mut builder, mut transcoder) = (JsonBuilder::default(), TextTranscoder::default());
    let mut text = Vec::new();
    while !packed.is_empty() {
        let len = [3, 20_000][rng.below(2usize)].min(packed.len());
        let part = packed.split_off(..1 + rng.below(len))?;
        builder.push(part).ok()?;
        transcoder.push(part, &mut text).ok()?;
    }
    transcoder.finish().ok()?;
    Some((builder.finish().ok()?, text))
}

#[test]
fn edits_change_a_document_like_its_model_and_spare_its_copies() {
    for seed in 0..scaled_rounds(4) {
        let mut rng = TestRng(seed);
        let mut model = Model::random(&mut rng, 2, 2);
        let mut json = Json::from_packed(&model.packed());
        for round in 0..12 {
            let copy = (round % 2 == 0).then(|| (json.clone(), model.text(), json.heap_bytes()));
            for _ in 0..300 {
                edit_at_random(&mut json, Some(&mut model), &mut rng, round < 6);
            }
            assert!(text_of(&json) == model.text(), "seed {seed}");
            assert!(json.root().to_packed() == model.packed());
            model.check_lookups(json.root());
            let (built, text) = decode_in_parts(&model.packed(), &mut rng).unwrap();
            assert!(text == model.text().as_bytes() && built.root().equals(json.root()));
            model.check_lookups(built.root());
            if let Some((copy, text, heap_bytes)) = copy {
                assert!(text_of(&copy) == text);
                assert!(
                    copy.packed_len() <= JSON_PACKED_BYTES_MAX || copy.heap_bytes() == heap_bytes
                );
            }
        }
    }
}

#[test]
fn a_wide_object_finds_its_members_while_they_grow_and_go() {
    let members = Vec::from_iter((0..30_000).map(|n| format!("\"m{n}\":{n}")));
    let mut json = Json::parse(format!("{{{}}}", members.join(",")).as_bytes()).unwrap();
    let position = |json: &Json, n: usize| Some(json.root().member(format!("m{n}").as_bytes())?.0);
    for n in (0..30_000).step_by(3) {
        let grown = position(&json, n + 1).unwrap() as u32;
        json.apply(&[grown], &Edit::set_string(&[b'x'; 200], b""));
        let removed = position(&json, n).unwrap();
        json.apply(&[], &Edit::remove(removed..removed + 1));
    }
    for n in 0..30_000 {
        assert_eq!(position(&json, n), (n % 3 > 0).then(|| n - n / 3 - 1));
    }
    json.apply(&[], &Edit::remove(1..20_000));
    assert!(json.heap_bytes() < 300, "the document is packed again");
}

#[test]
fn a_damaged_encoding_is_refused_or_gives_a_usable_document() {
    let mut rng = TestRng(7);
    for round in 0..scaled_rounds(3000) {
        let size = if round % 50 == 0 { 3000 } else { 12 };
        let mut packed = Model::random(&mut rng, size, 3).packed();
        let index = [rng.below(packed.len()), rng.below(packed.len().min(12))][rng.below(2usize)];
        packed[index] = [rng.below(16), rng.below(256u16) as u8][rng.below(2usize)];
        if let Some((json, text)) = decode_in_parts(&packed, &mut rng) {
            assert!(text_of(&json) == String::from_utf8_lossy(&text));
        }
    }
}

#[test]
fn every_byte_is_in_the_sample_of_one_round() {
    let text = |last: u8| format!("[{}{last}]", "12345,".repeat(100_000));
    let [one, other] = [1, 2].map(|last| Json::parse(text(last).as_bytes()).unwrap());
    let sample = |json: &Json, round| {
        let mut sample = Vec::new();
        json.write_sample(round, &mut sample);
        assert!(sample.len() <= DIGEST_SAMPLE_BYTES + 5);
        sample
    };
    let differing = (0..3).filter(|round| sample(&one, *round) != sample(&other, *round));
    assert_eq!(Vec::from_iter(differing), [2]);
}

#[test]
fn small_documents_take_less_than_one_and_a_half_times_their_text() {
    for element in ["0", "0.5", "-1", "\"\"", "[]", "{}", "{\"a\":1}", "12.25"] {
        let text = format!("[{}]", vec![element; 1000 / (element.len() + 1)].join(","));
        let json = Json::parse(text.as_bytes()).unwrap();
        assert!(json.packed_len() * 2 <= text.len() * 3, "{element}");
    }
}

/// Changes a few bytes of `text`, mostly to ones that the grammars know.
fn mutated(text: &[u8], rng: &mut TestRng) -> Vec<u8> {
    const BYTES: &[u8] = b"[]{}(),:.\"'\\u0dD8-+eE19 \n\0\xC3\xA9\xFF*$@?!=<~&|";
    let mut text = text.to_vec();
    for _ in 0..rng.below(4) {
        let (index, byte) = (rng.below(text.len() + 1), BYTES[rng.below(BYTES.len())]);
        let end = text.len().min(index + rng.below(3usize));
        text.splice(index..end, (rng.below(3) > 0).then_some(byte));
    }
    text
}

#[test]
fn the_parser_agrees_with_serde_json_on_mutated_text() {
    let seeds = [
        r#" { "a" : [ 1 , -2.5e-3 , true , false , null ] , "b" : { } , "a" : "x" } "#,
        r#"["\ud83d\ude00\u00e9\/\b\f\n\r\t\"\\", "é"]"#,
        "[0, -0, 1E+2, 1e308, 18446744073709551615, -9223372036854775808, 0.1234567]",
    ];
    let mut rng = TestRng(0);
    for _ in 0..scaled_rounds(60_000) {
        let text = mutated(seeds[rng.below(seeds.len())].as_bytes(), &mut rng);
        let expected = serde_json::from_slice::<serde_json::Value>(&text).ok();
        let printed = Json::parse(&text).ok().map(|json| text_of(&json));
        let actual = printed.map(|printed| serde_json::from_str(&printed).unwrap());
        assert_eq!(actual, expected, "{}", text.escape_ascii());
    }
}

#[test]
fn floats_keep_every_bit() {
    let mut rng = TestRng(0);
    for _ in 0..scaled_rounds(50_000) {
        let decimal = (rng.below(1u64 << 50) >> rng.below(50)) as f64 / 10f64.powi(rng.below(9));
        for float in [
            decimal,
            -decimal,
            f64::from_bits(rng.below(0x7FF0u64 << 48)),
        ] {
            let edit = Edit::set_number(Number::Float(float));
            let read = Node::from_packed(edit.added_bytes()).content();
            assert!(
                matches!(read, Content::Number(Number::Float(read)) if read.to_bits() == float.to_bits())
            );
        }
    }
}

#[test]
fn nesting_is_limited() {
    let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    assert!(Json::parse(nested(JSON_DEPTH_MAX).as_bytes()).is_ok());
    for depth in [JSON_DEPTH_MAX + 1, 1_000_000] {
        let error = Json::parse(nested(depth).as_bytes()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "recursion limit exceeded at line 1 column 129"
        );
    }
    for opening in ["(", "!", "@[?", "length("] {
        let path = format!("$[?{}", opening.repeat(5000));
        assert!(Path::parse(path.as_bytes()).is_err());
    }
}

/// The text of what `path` selects, with its steps.
fn evaluate(path: &Path<'_>, root: Node<'_>) -> Result<(Vec<u8>, u64), PathError> {
    let (mut budget, mut text) = (Budget::for_document(0), Vec::new());
    for found in path.locate(root, &mut budget)? {
        assert!(root.descendant(&found.location).unwrap().equals(found.node));
        found.node.write_text(&mut text);
    }
    Ok((text, budget.steps()))
}

#[test]
fn mutated_paths_give_the_same_values_and_steps_however_a_document_is_stored() {
    let seeds = [
        "$..a[1:9:2]",
        ".b[-1,0,'a'][::-3]",
        "$.c[?(@.a > 1 && !(@.b == 'x') || @.* == [1])].a",
        r#"$.c[?@.b =~ "^x.*" || match(@.b, '[a-z]{2}')]["b"]"#,
        "$[?length(@) >= count($.b[*]) && value(@..a) != null][3]",
    ];
    let object = format!(
        r#"{{"a":[1,2.5],"b":"{}"}},{{"a":2,"b":"xy"}}"#,
        "x".repeat(600)
    );
    let list = vec![object; 8].join(",");
    let text = format!(r#"{{"a":[0,1,2,3],"b":[[1,2,3,4],{list}],"c":[{list},[[1]]]}}"#);
    let parsed = Parsed::new(text.as_bytes()).unwrap();
    let (paged, mut rng, mut selecting) = (Json::from_packed(parsed.bytes()), TestRng(0), 0);
    for _ in 0..scaled_rounds(20_000) {
        let text = mutated(seeds[rng.below(seeds.len())].as_bytes(), &mut rng);
        if let Ok(path) = Path::parse(&text) {
            let result = evaluate(&path, parsed.root());
            assert!(
                result == evaluate(&path, paged.root()),
                "{}",
                text.escape_ascii()
            );
            selecting += usize::from(result.is_ok_and(|(text, _)| !text.is_empty()));
        }
    }
    assert!(selecting as u64 > scaled_rounds(20_000) / 20);
}

#[test]
fn costly_paths_are_refused() {
    let deep = "[0,".repeat(100) + "0" + &"]".repeat(100);
    let long = format!("[\"{}\"]", "a".repeat(200_000));
    let restarts = "$..[?".repeat(30) + "@" + &"]".repeat(30);
    for (document, path) in [
        (&deep, "$..*..*..*..*..*..*..x"),
        (&deep, &restarts),
        (&long, "$[?@ =~ '(a{1,30}){30}b']"),
    ] {
        let (json, path) = (
            Json::parse(document.as_bytes()),
            Path::parse(path.as_bytes()),
        );
        let result = evaluate(&path.unwrap(), json.unwrap().root());
        assert_eq!(result.err(), Some(PathError::TooManySteps));
    }
}

#[test]
fn a_long_slice_runs_backwards() {
    let numbers = Vec::from_iter((0..3000).map(|number| number.to_string()));
    let json = Json::parse(format!("[{}]", numbers.join(",")).as_bytes()).unwrap();
    let (text, _) = evaluate(&Path::parse(b"$[-2:4:-7]").unwrap(), json.root()).unwrap();
    let expected = numbers[5..2999].iter().rev().step_by(7);
    assert_eq!(text, String::from_iter(expected.cloned()).as_bytes());
}

/// Checkpoints hold these bytes, and log entries succeed or fail by these counts.
#[test]
fn the_encoding_and_the_steps_of_paths_never_change() {
    let json = Json::parse(br#"{"a":[null,false,true,111,300,-2,-1.25,1e100],"b":"xy"}"#).unwrap();
    let mut serialized = Vec::new();
    json.serialize(&mut serialized);
    let expected = b"\x08\x22\0\0\0\x08\x1F\x02\x01a\x07\x15\x08\0\x01\x02\x7F\x04\xAC\x02\x05\x01\
        \x0B\xF9\x01\x03\x7D\xC3\x94\x25\xAD\x49\xB2\x54\x01b\x82xy";
    assert_eq!(
        serialized.escape_ascii().to_string(),
        expected.escape_ascii().to_string()
    );
    let paths = [
        "$.a[-1]",
        "$..*",
        "$.a[::-2]",
        "$.a[?@>0&&@!=$.a]",
        "$[?@=~'^x.+']",
    ];
    let steps = paths.map(|path| {
        let path = Path::parse(path.as_bytes()).unwrap();
        evaluate(&path, json.root()).unwrap().1
    });
    assert_eq!(steps, [14, 93, 48, 81, 275]);
    // The library counts a pattern's size by its own types, whose layout is the compiler's choice.
    let fits = |count: usize| {
        let path = format!("$[?@=~'a{{{count}}}']");
        evaluate(&Path::parse(path.as_bytes()).unwrap(), json.root()).is_ok()
    };
    assert!(fits(4092) && !fits(4093));
}

#[test]
fn defragmentation_moves_each_page_once_and_spares_a_copy() {
    let model = Model::random(&mut TestRng(3), 40_000, 2);
    let mut json = Json::from_packed(&model.packed());
    let defrag = |json: &mut Json| {
        let (mut relocator, mut cursor) = (Relocator::new(&|_| true), Some(0));
        while let Some(next) = cursor {
            cursor = json.defrag(next, &mut relocator);
        }
        relocator.moved_bytes
    };
    let (heap_bytes, moved_bytes) = (json.heap_bytes(), defrag(&mut json));
    assert!((json.packed_len() / 2..=heap_bytes).contains(&moved_bytes));
    assert!(json.heap_bytes() == heap_bytes && text_of(&json) == model.text());
    let _copy = json.clone();
    assert!(defrag(&mut json) < 1000);
}
