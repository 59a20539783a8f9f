//! Evaluates an OpenSSL cipher list, such as `ECDHE+AESGCM:!AES128`, for the ciphers that rustls has.
//!
//! As in OpenSSL, a name or alias that matches no cipher is skipped. The order that a list expresses is ignored, because
//! the client's preference decides.

/// The aliases of every cipher here: all have ephemeral ECDH, and authenticated encryption of at least 128 bits.
const ALIASES_OF_ALL: [&str; 10] = [
    "ALL",
    "DEFAULT",
    "HIGH",
    "SECURE",
    "PROFILE=SYSTEM",
    "ECDH",
    "ECDHE",
    "EECDH",
    "kECDHE",
    "kEECDH",
];

/// The lowest `@SECLEVEL` that needs keys of more than 128 bits.
const SECURITY_LEVEL_ABOVE_128_BITS: u32 = 4;

fn has_alias(cipher: &str, alias: &str) -> bool {
    let cipher_has = |part: &str| cipher.replace('_', "").contains(part);
    match alias {
        "ECDSA" | "aECDSA" => cipher_has("-ECDSA-"),
        // `RSA` alone means RSA key exchange.
        "aRSA" => cipher_has("-RSA-"),
        "AES" | "AESGCM" | "FIPS" => cipher_has("AES"),
        "AES128" | "AES256" | "CHACHA20" => cipher_has(alias),
        "TLSv1.2" => !cipher.starts_with("TLS_"),
        _ => alias == cipher || ALIASES_OF_ALL.contains(&alias),
    }
}

/// Whether `list` enables the cipher with this OpenSSL name. A list that adds nothing starts from all ciphers.
pub(super) fn is_enabled(list: &str, cipher: &str) -> bool {
    let items = || list.split([':', ',', ' ']).filter(|item| !item.is_empty());
    let matches = |aliases: &str| aliases.split('+').all(|alias| has_alias(cipher, alias));
    let mut is_enabled = items().all(|item| item.starts_with(['!', '-', '+', '@']));
    for item in items() {
        let level = item
            .strip_prefix("@SECLEVEL=")
            .and_then(|level| level.parse::<u32>().ok());
        let is_too_weak =
            level >= Some(SECURITY_LEVEL_ABOVE_128_BITS) && has_alias(cipher, "AES128");
        if is_too_weak || item.strip_prefix('!').is_some_and(matches) {
            return false;
        }
        match item.strip_prefix('-') {
            Some(aliases) => is_enabled &= !matches(aliases),
            None => is_enabled |= matches(item),
        }
    }
    is_enabled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_select_what_openssl_selects() {
        let ciphers = [
            "ECDHE-ECDSA-AES128-GCM-SHA256",
            "ECDHE-RSA-AES256-GCM-SHA384",
            "ECDHE-RSA-CHACHA20-POLY1305",
        ];
        for (list, expected) in [
            ("", [true, true, true]),
            ("DEFAULT:!MEDIUM", [true, true, true]),
            (
                "HIGH:!aNULL:!MD5:!RSA:!SHA256:@STRENGTH",
                [true, true, true],
            ),
            ("DEFAULT:!CHACHA20", [true, true, false]),
            ("ECDHE+AESGCM", [true, true, false]),
            (
                "EECDH+aRSA+AES256:ECDHE+CHACHA20:DHE+AESGCM",
                [false, true, true],
            ),
            ("ALL:-AES:AES256", [false, true, true]),
            ("!AES:ALL:AES256", [false, false, true]),
            ("AES128:+CHACHA20", [true, false, false]),
            ("!ECDHE-RSA-CHACHA20-POLY1305", [true, true, false]),
            ("DEFAULT:@SECLEVEL=4", [false, true, true]),
            ("RC4-SHA", [false, false, false]),
        ] {
            assert_eq!(
                ciphers.map(|cipher| is_enabled(list, cipher)),
                expected,
                "{list}"
            );
        }
    }
}
