//! An ACL user, and the parsing and formatting of its rules.

use std::borrow::Cow;

use super::pattern::has_whitespace_or_nul;
use super::{Password, RuleError, RuleOptions, Selector};

/// An ACL user: its passwords and permissions.
#[derive(Debug, Clone)]
pub struct User {
    name: Box<[u8]>,
    /// The log position at which the user was created, which distinguishes it from a deleted user with the same name.
    created_version: u64,
    /// When the rules last changed, in Unix ms.
    changed_ms: u64,
    is_on: bool,
    /// `nopass`: any password is accepted.
    nopass: bool,
    /// `skip-sanitize-payload`: stored and shown, but without effect. `RESTORE` payloads are always validated.
    skip_sanitize_payload: bool,
    passwords: Vec<Password>,
    /// The root selector first, then those in parentheses.
    selectors: Vec<Selector>,
}

impl User {
    /// A disabled user without permissions.
    pub fn new(name: &[u8], created_version: u64, all_channels: bool) -> User {
        User {
            name: name.into(),
            created_version,
            changed_ms: 0,
            is_on: false,
            nopass: false,
            skip_sanitize_payload: false,
            passwords: Vec::new(),
            selectors: vec![Selector::new(all_channels)],
        }
    }

    /// A user like the initial default user: no password and all permissions.
    pub fn unrestricted(name: &[u8], options: &RuleOptions) -> User {
        let mut user = User::new(name, 0, true);
        (user.is_on, user.nopass) = (true, true);
        for rule in [&b"~*"[..], b"+@all"] {
            // These two rules cannot fail.
            let _ = user.selectors[0].apply(rule, options);
        }
        user
    }

    /// Returns this user with the time of its last rule change set to `changed_ms`, in Unix ms.
    pub fn changed_at(self, changed_ms: u64) -> User {
        User { changed_ms, ..self }
    }

    /// Parses a user from the output of [`User::rules`]. O(bytes).
    ///
    /// # Errors
    /// The error of the first invalid rule.
    pub fn read(
        name: &[u8],
        created_version: u64,
        rules: &[u8],
        options: &RuleOptions,
    ) -> Result<User, RuleError> {
        let mut user = User::new(name, created_version, false);
        let words: Vec<&[u8]> = split_words(rules).collect();
        for rule in join_selectors(&words).map_err(|_| RuleError::Syntax)? {
            user.apply(&rule, options)?;
        }
        Ok(user)
    }

    /// Applies an `ACL SETUSER` rule. A rule in parentheses adds a selector. O(bytes).
    ///
    /// # Errors
    /// The rule is invalid. The user is then left unchanged.
    pub fn apply(&mut self, rule: &[u8], options: &RuleOptions) -> Result<(), RuleError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        match rule {
            [] => {}
            _ if is("on") => self.is_on = true,
            _ if is("off") => self.is_on = false,
            _ if is("skip-sanitize-payload") => self.skip_sanitize_payload = true,
            _ if is("sanitize-payload") => self.skip_sanitize_payload = false,
            _ if is("nopass") || is("resetpass") => {
                self.nopass = is("nopass");
                self.passwords.clear();
            }
            [b'>' | b'#', ..] => {
                let password = parse_password_rule(rule)?;
                if !self.passwords.contains(&password) {
                    self.passwords.push(password);
                }
                self.nopass = false;
            }
            [b'<' | b'!', ..] => {
                let password = parse_password_rule(rule)?;
                let known = self.passwords.iter().position(|stored| *stored == password);
                self.passwords
                    .remove(known.ok_or(RuleError::NoSuchPassword)?);
            }
            [b'(', inner @ .., b')'] => {
                let mut selector = Selector::new(options.all_channels);
                split_words(inner).try_for_each(|rule| selector.apply(rule, options))?;
                self.selectors.push(selector);
            }
            _ if is("clearselectors") => self.selectors.truncate(1),
            _ if is("reset") => {
                let new = User::new(&self.name, self.created_version, options.all_channels);
                *self = new.changed_at(self.changed_ms);
            }
            _ => self.selectors[0].apply(rule, options)?,
        }
        Ok(())
    }

    /// Serializes and reparses the rules, which gives the user as every node will load it from the replicated state.
    /// O(bytes).
    ///
    /// # Errors
    /// The rules would not parse, or would give different permissions.
    pub fn read_back(&self, options: &RuleOptions) -> Result<User, RuleError> {
        let closes_early = |selector: &Selector| {
            let rules = selector.rules();
            rules.windows(2).any(|pair| pair == b") ")
        };
        let has_blanks = self.selectors.iter().any(Selector::has_whitespace_argument);
        if has_blanks || self.selectors[1..].iter().any(closes_early) {
            return Err(RuleError::DoesNotRoundTrip);
        }
        let options = RuleOptions {
            keeps_unknown_names: true,
            ..*options
        };
        let user = User::read(&self.name, self.created_version, &self.rules(), &options);
        user.map_err(|_| RuleError::DoesNotRoundTrip)
    }

    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The log position at which the user was created, or 0 for the built-in default user and for users created from
    /// the settings at startup.
    pub fn created_version(&self) -> u64 {
        self.created_version
    }

    /// When the rules last changed, in Unix ms, or 0 if they never did.
    pub fn changed_ms(&self) -> u64 {
        self.changed_ms
    }

    /// Whether the user is enabled.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether any password is accepted (`nopass`).
    pub fn accepts_any_password(&self) -> bool {
        self.nopass
    }

    /// Whether the user is enabled and needs no authentication.
    pub fn is_open(&self) -> bool {
        self.is_on && self.nopass
    }

    /// Whether the user is enabled and accepts this password. Compares the hash with every stored hash in constant
    /// time.
    pub fn accepts_password(&self, password: &Password) -> bool {
        let known = self.passwords.iter();
        let is_known = known.fold(false, |found, stored| {
            found | stored.constant_time_eq(password)
        });
        self.is_on && (self.nopass || is_known)
    }

    /// Whether every login that the user's `earlier` rules have accepted is still valid.
    pub fn accepts_logins_of(&self, earlier: &User) -> bool {
        let is_kept = |password| self.passwords.contains(password);
        self.is_open() || self.is_on && !earlier.nopass && earlier.passwords.iter().all(is_kept)
    }

    /// The root selector first, then those in parentheses.
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// Whether the user may use all commands, keys and channels.
    pub fn is_unrestricted(&self) -> bool {
        let mut selectors = self.selectors.iter();
        selectors.any(|selector| {
            selector.may_run_all() && selector.has_all_keys() && selector.has_all_channels()
        })
    }

    /// The flags, as `ACL GETUSER` shows them.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_on { "on" } else { "off" }];
        if self.nopass {
            flags.push("nopass");
        }
        flags.push(match self.skip_sanitize_payload {
            true => "skip-sanitize-payload",
            false => "sanitize-payload",
        });
        flags
    }

    pub fn passwords(&self) -> &[Password] {
        &self.passwords
    }

    /// The rules that recreate this user, as `ACL LIST` shows them.
    pub fn rules(&self) -> Vec<u8> {
        let mut rules = self.flags().join(" ").into_bytes();
        for password in &self.passwords {
            rules.extend_from_slice(format!(" #{password}").as_bytes());
        }
        for (index, selector) in self.selectors.iter().enumerate() {
            rules.push(b' ');
            let text = selector.rules();
            match index {
                0 => rules.extend_from_slice(&text),
                _ => rules.extend_from_slice(&[b"(", &text[..], b")"].concat()),
            }
        }
        rules
    }
}

/// Replaces a plain-text password in `rule` with its hash.
pub fn hash_password_rule(rule: &[u8]) -> Cow<'_, [u8]> {
    let (mark, text) = match rule {
        [b'>', text @ ..] => ('#', text),
        [b'<', text @ ..] => ('!', text),
        _ => return Cow::Borrowed(rule),
    };
    Cow::Owned(format!("{mark}{}", Password::from_plaintext(text)).into_bytes())
}

fn parse_password_rule(rule: &[u8]) -> Result<Password, RuleError> {
    let digits = hash_password_rule(rule);
    Password::from_hex(&digits[1..]).ok_or(RuleError::InvalidHash)
}

pub(super) fn split_words(rules: &[u8]) -> impl Iterator<Item = &[u8]> {
    let words = rules.split(u8::is_ascii_whitespace);
    words.filter(|word| !word.is_empty())
}

/// Whether a user can have this name.
pub fn is_valid_user_name(name: &[u8]) -> bool {
    !has_whitespace_or_nul(name)
}

/// Groups whitespace-separated words into rules: the words of a parenthesized selector are joined into one rule.
///
/// # Errors
/// A parenthesis is not closed. The error is the word that opens it.
pub fn join_selectors<'w>(words: &[&'w [u8]]) -> Result<Vec<Vec<u8>>, &'w [u8]> {
    let mut rules: Vec<Vec<u8>> = Vec::new();
    let mut open = None;
    for word in words {
        match (open, rules.last_mut()) {
            (Some(_), Some(rule)) => {
                rule.push(b' ');
                rule.extend_from_slice(word);
            }
            _ => rules.push(word.to_vec()),
        }
        open = match open {
            None if word.starts_with(b"(") && !word.ends_with(b")") => Some(*word),
            Some(_) if word.ends_with(b")") => None,
            open => open,
        };
    }
    open.map_or(Ok(rules), Err)
}
