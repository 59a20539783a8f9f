//! The subset of etcd's v3 messages (`rpc.proto` and `kv.proto`) that this client uses. The protobuf decoder skips the
//! fields that are not declared here.

/// `etcdserverpb.ResponseHeader`
#[derive(Clone, PartialEq, prost::Message)]
pub struct ResponseHeader {
    /// The store's revision after the request; never 0.
    #[prost(int64, tag = "3")]
    pub revision: i64,
}

/// `etcdserverpb.PutRequest`
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

/// `etcdserverpb.PutResponse`. Also decodes a `TxnResponse`, of which only the header is needed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}

/// `etcdserverpb.RangeRequest` for one key. The `serializable` field is omitted, so the read is linearizable.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
}

/// `mvccpb.KeyValue`
#[derive(Clone, PartialEq, prost::Message)]
pub struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    pub value: Vec<u8>,
}

/// `etcdserverpb.RangeResponse`
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub kvs: Vec<KeyValue>,
}

/// `etcdserverpb.RequestOp`. Only the put variant of its `oneof` is used.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RequestOp {
    #[prost(message, optional, tag = "2")]
    pub request_put: Option<PutRequest>,
}

/// `etcdserverpb.TxnRequest` without conditions, so `success` always runs.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnRequest {
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<RequestOp>,
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn a_put_is_encoded_as_protobuf_specifies() {
        let put = PutRequest {
            key: b"k".into(),
            value: b"v".into(),
        };
        // Field 1 and 2, each of wire type 2 (length-delimited).
        assert_eq!(put.encode_to_vec(), b"\x0a\x01k\x12\x01v");
        let in_txn = TxnRequest {
            success: vec![RequestOp {
                request_put: Some(put),
            }],
        };
        assert_eq!(
            in_txn.encode_to_vec(),
            b"\x12\x08\x12\x06\x0a\x01k\x12\x01v"
        );
    }

    #[test]
    fn decoding_a_range_response_skips_unknown_fields() {
        // header { member_id: 5, revision: 9 }, kvs { key "k", version 1, value "v" }, count 1
        let bytes = b"\x0a\x04\x10\x05\x18\x09\x12\x08\x0a\x01k\x20\x01\x2a\x01v\x20\x01";
        let response = RangeResponse::decode(&bytes[..]).unwrap();
        assert_eq!(response.header.unwrap().revision, 9);
        assert_eq!(response.kvs[0].key, b"k");
        assert_eq!(response.kvs[0].value, b"v");
    }
}
