//! Renders a reply as one line of text that shows its type.

use crate::net::resp::Token;

/// Renders `bytes`, which must hold exactly one RESP reply. The output forms are `+OK`, `-ERR ..`, `:1`, `"bulk"`,
/// `nil`, `nil-array`, `[..]` (array), `~[..]` (set), `{..}` (map, with keys and values alternating) and `,1.5`
/// (double).
pub fn reply(bytes: &[u8]) -> String {
    let mut rest = bytes;
    let text = render_next(&mut rest);
    assert!(rest.is_empty(), "{} bytes after the reply", rest.len());
    text
}

fn render_next(rest: &mut &[u8]) -> String {
    let token = Token::take(rest).expect("a whole reply");
    let line = |kind: char, text| format!("{kind}{}", String::from_utf8_lossy(text));
    let mut items = |count: usize| Vec::from_iter((0..count).map(|_| render_next(rest))).join(", ");
    match token {
        Token::Status(text) => line('+', text),
        Token::Error(text) => line('-', text),
        Token::Int(text) => line(':', text),
        Token::Double(text) => line(',', text),
        Token::Bool(value) => line('#', if value { b"t" } else { b"f" }),
        Token::Null | Token::NullBulk => "nil".into(),
        Token::NullArray => "nil-array".into(),
        Token::Bulk(text) | Token::Verbatim(text) => {
            format!(
                "\"{}\"",
                text.escape_ascii().to_string().replace("\\'", "'")
            )
        }
        Token::Array(count) => format!("[{}]", items(count)),
        Token::Push(count) => format!(">[{}]", items(count)),
        Token::Set(count) => format!("~[{}]", items(count)),
        Token::Map(count) => format!("{{{}}}", items(2 * count)),
        Token::BigNumber(_) | Token::Unknown => panic!("a reply of type {token:?}"),
    }
}
