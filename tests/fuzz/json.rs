//! Reads any input as a path and, after the first line break, JSON text. Whatever parses survives round trips as text
//! and in serialized form, and the path selects only values that the document has.

use quorate::data::value::json::{Budget, Path};
use quorate::data::value::{ByteReader, Json, Value, ValueRef};

fn text_of(json: &Json) -> Vec<u8> {
    let mut text = Vec::new();
    json.write_text(&mut text);
    text
}

/// With an odd `copies`, the document becomes an array of that many, which may be large enough to have pages.
pub fn check(copies: u8, data: &[u8]) {
    let mut lines = data.splitn(2, |byte| *byte == b'\n');
    let path = Path::parse(lines.next().unwrap_or_default());
    let Ok(mut json) = Json::parse(lines.next().unwrap_or_default()) else {
        return;
    };
    if copies % 2 == 1 {
        let elements = vec![text_of(&json); copies.into()].join(&b',');
        json = Json::parse(&[b"[", &elements[..], b"]"].concat()).unwrap_or(json);
    }
    let (text, mut serialized) = (text_of(&json), Vec::new());
    ValueRef::Json(&json).serialize(&mut serialized);
    let Ok(Value::Json(loaded)) = Value::deserialize(&mut ByteReader::new(&serialized)) else {
        panic!("a document loads from its serialized form");
    };
    for copy in [loaded, Json::parse(&text).unwrap()] {
        assert!(text_of(&copy) == text && copy.root().equals(json.root()));
    }
    let mut budget = Budget::for_document(json.packed_len());
    let found = path.and_then(|path| path.locate(json.root(), &mut budget));
    for found in found.iter().flatten().take(100) {
        assert!(
            json.root()
                .descendant(&found.location)
                .unwrap()
                .equals(found.node)
        );
    }
}
