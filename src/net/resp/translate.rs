//! Translates an encoded reply from one RESP version to the other.

use super::encode::{Protocol, encode, encode_array_header, encode_bulk};
use super::parse::Token;
use super::reply::Reply;

/// Re-encodes a complete reply for `protocol`. Each type that `protocol` lacks is replaced as [`encode`] replaces it;
/// the nesting stays as it is. O(bytes).
pub fn translate(mut reply: &[u8], protocol: Protocol) -> Vec<u8> {
    let mut out = Vec::with_capacity(reply.len());
    loop {
        let before = reply;
        let Some(token) = Token::take(&mut reply) else {
            return out;
        };
        match (protocol, token) {
            (Protocol::Resp3, Token::NullBulk | Token::NullArray)
            | (Protocol::Resp2, Token::Null) => encode(&Reply::Null, protocol, &mut out),
            (Protocol::Resp2, Token::Bool(value)) => {
                encode(&Reply::Bool(value), protocol, &mut out)
            }
            (Protocol::Resp2, Token::Double(text) | Token::BigNumber(text)) => {
                encode_bulk(text, &mut out)
            }
            (Protocol::Resp2, Token::Verbatim(text)) => {
                encode_bulk(text.get(4..).unwrap_or_default(), &mut out)
            }
            (Protocol::Resp2, Token::Set(count) | Token::Push(count)) => {
                encode_array_header(count, &mut out)
            }
            (Protocol::Resp2, Token::Map(pairs)) => encode_array_header(2 * pairs, &mut out),
            _ => out.extend_from_slice(&before[..before.len() - reply.len()]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translated_replies_equal_those_encoded_for_the_protocol() {
        let encoded = |reply: &Reply<'_>, protocol| {
            let mut out = Vec::new();
            encode(reply, protocol, &mut out);
            out
        };
        let reply = Reply::Array(vec![
            Reply::Map(vec![Reply::bulk(b"a\r\n"), Reply::Double(1.5)]),
            Reply::Set(vec![Reply::Bool(true), Reply::Null, Reply::Int(-1)]),
            Reply::Verbatim("text".into()),
            Reply::Ok,
        ]);
        let resp2 = translate(&encoded(&reply, Protocol::Resp3), Protocol::Resp2);
        assert_eq!(resp2, encoded(&reply, Protocol::Resp2));
        let nulls = Reply::Array(vec![Reply::Null, Reply::NullArray, Reply::Int(1)]);
        let resp3 = translate(&encoded(&nulls, Protocol::Resp2), Protocol::Resp3);
        assert_eq!(resp3, encoded(&nulls, Protocol::Resp3));
    }
}
