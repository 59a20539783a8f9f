//! The OpenAPI document, and whether the API is as it says: schemathesis makes requests of it.

use std::path::Path;

use super::start;
use crate::clients::run;

#[test]
#[ignore = "for --long: it needs schemathesis"]
fn the_api_conforms_to_its_openapi_document() {
    let (server, client) = start(&[]);
    let mut wire = server.client();
    // For the requests of it that read.
    for line in ["SET a 1", "HSET h f v", "RPUSH l 1"] {
        wire.run(line);
    }
    let url = format!("http://127.0.0.1:{}/v1/openapi.json", client.port);
    let config = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/http/schemathesis.toml");
    let args = ["--config-file", config.to_str().unwrap(), "run", &url];
    run(Path::new("schemathesis"), &args.map(String::from), None);
    assert_eq!(wire.run("PING"), crate::kit::Value::Simple("PONG".into()));
}
