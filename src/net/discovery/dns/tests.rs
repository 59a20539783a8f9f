//! Tests of DNS discovery against dnsmasq on loopback. dnsmasq is authoritative for the domain `test`, and answers
//! REFUSED for unknown names in other domains.

use super::*;
use crate::net::discovery::server_tests::TestServer;

fn start_dnsmasq(records: impl IntoIterator<Item = impl AsRef<str>>) -> TestServer {
    TestServer::start("dnsmasq", |command, port| {
        command.args([
            "--no-daemon",
            "--no-resolv",
            "--no-hosts",
            "--conf-file=/dev/null",
        ]);
        command.args([
            "--bind-interfaces",
            "--listen-address=127.0.0.1",
            "--local=/test/",
        ]);
        command.arg(format!("--port={port}"));
        command.args(records.into_iter().map(|one| format!("--{}", one.as_ref())));
    })
}

fn discover(server: &TestServer, name: &str, config: &str) -> Result<Vec<String>, String> {
    let mut names = DnsSource::new(&format!("{name}@{}", server.address)).unwrap();
    names.resolve_addresses(Resolver::parse(config, ""))
}

#[test]
fn unresolvable_srv_targets_are_skipped() {
    let server = start_dnsmasq([
        "srv-host=_q._tcp.test,both.test,7001",
        "srv-host=_q._tcp.test,missing.test,7002",
        "srv-host=_q._tcp.test,refused.invalid,7003",
        "srv-host=_q._tcp.test,v4.invalid,7004",
        "srv-host=_q._tcp.test,both.test,0",
        "srv-host=_q._tcp.test",
        "srv-host=_none._tcp.test",
        "srv-host=_refused._tcp.test,refused.invalid,7003",
        "host-record=both.test,127.0.0.1,::1",
        "host-record=v4.invalid,127.0.0.4",
        // An SRV target is fully qualified, so the search list must not turn `missing.test` into this name.
        "host-record=missing.test.test,127.0.0.9",
    ]);
    let found = discover(&server, "_q._tcp.test", "search test").unwrap();
    assert_eq!(found, ["127.0.0.1:7001", "[::1]:7001", "127.0.0.4:7004"]);
    assert_eq!(discover(&server, "_none._tcp.test", ""), Ok(vec![]));
    assert_eq!(discover(&server, "_absent._tcp.test", ""), Ok(vec![]));
    // If no target resolves and a lookup failed, the result is an error, so that the previous addresses stay in use.
    assert!(discover(&server, "_refused._tcp.test", "").is_err());
    assert_eq!(
        discover(&server, "both.test", "").unwrap(),
        ["127.0.0.1", "::1"]
    );
}

#[test]
fn srv_names_use_the_search_list() {
    let server = start_dnsmasq([
        "srv-host=_q._tcp.nodes.shop.test,a.test,1",
        "srv-host=_q._tcp.test.shop.test,a.test,2",
        "srv-host=_q._tcp.test,a.test,3",
        "host-record=a.test,127.0.0.1",
    ]);
    let search = "search empty.test refused.invalid shop.test";
    assert_eq!(
        discover(&server, "_q._tcp.nodes", search).unwrap(),
        ["127.0.0.1:1"]
    );
    assert!(discover(&server, "_q._tcp.nodes.", search).is_err());
    for (ndots, port) in [(5, 2), (2, 3)] {
        let mut resolver = Resolver::parse(&format!("{search}\noptions ndots:{ndots}"), "");
        resolver.servers = vec![server.address];
        let host = "a.test.".into();
        let found = resolver.search("_q._tcp.test", &[SRV]);
        assert_eq!(found, Ok(vec![Record::Service { host, port }]));
    }
}

#[test]
fn a_truncated_response_is_fetched_over_tcp() {
    let host = format!("{}.test", "a".repeat(60));
    let records = (1..=40).map(|port| format!("srv-host=_q._tcp.test,{host},{port}"));
    let others = [
        format!("host-record={host},127.0.0.1"),
        "edns-packet-max=512".into(),
    ];
    let server = start_dnsmasq(records.chain(others));
    assert_eq!(discover(&server, "_q._tcp.test", "").unwrap().len(), 40);
}

#[test]
fn dns_source_validates_its_name_and_server_address() {
    let (label, name) = ("a".repeat(64), "a.".repeat(128));
    for wrong in ["", "a..b", &label, "a b", "a@nowhere", &name] {
        assert!(DnsSource::new(wrong).is_err(), "{wrong}");
    }
    for (server, expected) in [
        ("10.0.0.1", "10.0.0.1:53"),
        ("::1", "[::1]:53"),
        ("[::1]", "[::1]:53"),
        ("[::1]:54", "[::1]:54"),
    ] {
        let names = DnsSource::new(&format!("_q._tcp.test@{server}")).unwrap();
        assert_eq!(names.server, expected.parse().ok());
    }
    let found = DnsSource::new("localhost").unwrap().look().unwrap();
    let is_loopback = |host: &String| host == "127.0.0.1" || host == "::1";
    assert!(found.iter().any(is_loopback), "{found:?}");
}
