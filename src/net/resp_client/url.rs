//! `redis://` and `rediss://` URLs.

use percent_encoding::percent_decode_str;

use super::Endpoint;

const DEFAULT_PORT: u16 = 6379;

/// `redis://[[USER]:PASSWORD@]HOST[:PORT][/DB]`.
#[derive(Debug)]
pub struct Url {
    /// The address and credentials. `endpoint.tls` is unset, because the caller supplies the certificates.
    pub endpoint: Endpoint,
    pub wants_tls: bool,
    pub db: Option<u64>,
}

impl Url {
    /// Parses a URL. Returns `None` if its scheme is not `redis`, `rediss`, `valkey` or `valkeys`.
    ///
    /// # Errors
    /// The URL is invalid. The message does not quote it, because it may hold a password.
    pub fn parse(text: &str) -> Result<Option<Url>, String> {
        let (wants_tls, rest) = match text.split_once("://") {
            Some(("redis" | "valkey", rest)) => (false, rest),
            Some(("rediss" | "valkeys", rest)) => (true, rest),
            _ => return Ok(None),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (address, db) = rest.split_once('/').unwrap_or((rest, ""));
        let db = Some(db).filter(|db| !db.is_empty()).map(str::parse);
        let db = db.transpose();
        let db = db.map_err(|_| "invalid URL: only a database number may follow the host")?;
        let has_port = address.contains(':') && !address.ends_with(']');
        let endpoint = match has_port {
            true => Endpoint::parse(address),
            false => Endpoint::parse(&format!("{address}:{DEFAULT_PORT}")),
        };
        let mut endpoint = endpoint.map_err(|_| "invalid URL: expected HOST[:PORT]")?;
        // As in redis-cli, credentials without a colon are a password with no user name.
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        (endpoint.user, endpoint.password) =
            (decode_credential(user)?, decode_credential(password)?);
        Ok(Some(Url {
            endpoint,
            wants_tls,
            db,
        }))
    }
}

fn decode_credential(text: &str) -> Result<Option<String>, String> {
    let decoded = percent_decode_str(text).decode_utf8();
    let decoded = decoded.map_err(|_| "invalid URL: the credentials are not UTF-8")?;
    Ok((!decoded.is_empty()).then(|| decoded.into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed() {
        let describe = |text| {
            let Url {
                endpoint,
                wants_tls,
                db,
            } = Url::parse(text).unwrap().unwrap();
            let login = (&endpoint.user, &endpoint.password);
            format!(
                "{} {} {login:?} {wants_tls} {db:?}",
                endpoint.host, endpoint.port
            )
        };
        assert_eq!(describe("redis://h"), "h 6379 (None, None) false None");
        assert_eq!(
            describe("redis://[::1]/"),
            "::1 6379 (None, None) false None"
        );
        assert_eq!(
            describe("rediss://me:p%40ss:/@x@[::1]:7/3"),
            r#"::1 7 (Some("me"), Some("p@ss:/@x")) true Some(3)"#
        );
        assert_eq!(
            describe("redis://pw@h:1"),
            r#"h 1 (None, Some("pw")) false None"#
        );
        assert!(Url::parse("h:1").unwrap().is_none());
        for text in ["redis://", "redis://:secret@h:port", "redis://:secret@h/db"] {
            assert!(!Url::parse(text).unwrap_err().contains("secret"));
        }
    }
}
