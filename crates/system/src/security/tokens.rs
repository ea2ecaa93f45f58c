//! Callers' tokens and their grants. A file has one line per token:
//!
//! ```text
//! shop        sha256:9f86d081…  read,write  cart/ session/
//! prometheus  sha256:60303ae2…  metrics
//! ```
//!
//! A key prefix is written as in a URL (`%20` for a space), and `*` is every key. A `#` begins a
//! comment at the start of a line, or as a word of its own.

mod mistakes;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use clap::ValueEnum;
use quorate_core::text::{self, hex, percent_decoded, percent_encoded_prefix};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::report::Credential;
use super::secret;

const DIGEST: &str = "sha256:";
const EVERY_KEY: &str = "*";

/// The user name for a file that holds only a token.
const OPERATOR: &str = "operator";

/// A permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum Grant {
    /// Read and list keys
    Read,
    /// Create, change and delete keys
    Write,
    /// Scrape the metrics
    Metrics,
    /// View the status, ring, metrics and console
    Status,
    /// View and change the cluster and its nodes
    Operate,
    /// Take a backup, which holds every key
    Backup,
}

/// A caller that has a token. Another node gets its name and its grants, and nothing of the token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// Its name, for people and logs.
    pub name: Arc<str>,
    #[serde(skip)]
    digest: [u8; 32],
    grants: Vec<Grant>,
    /// The prefixes of the keys that it may read or write.
    prefixes: Vec<Vec<u8>>,
}

/// A caller lacks a grant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("The token of {name} does not grant {} here", grant.as_str())]
pub struct NotGranted {
    name: Arc<str>,
    grant: Grant,
}

/// All callers of a listener. A file without tokens admits nobody.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tokens {
    callers: Vec<Arc<Caller>>,
    /// The probable mistakes in the file, each with its line.
    warnings: Vec<String>,
}

impl Tokens {
    /// Reads the file that a flag names.
    pub fn read(flag: &str, path: &Path) -> Result<Self, String> {
        let refused = |why: &dyn fmt::Display| format!("{flag} {}: {why}", path.display());
        let text = text::read(path).map_err(|why| refused(&why))?;
        Self::parse(&text).map_err(|why| refused(&why))
    }

    /// Reads operators' tokens. The file may also hold just one token, which allows everything.
    pub fn read_of_operators(flag: &str, path: &Path) -> Result<Self, String> {
        if !Self::is_bare(path) {
            return Self::read(flag, path);
        }
        let token = secret::read_one(flag, path)?;
        Ok(Self::of_operator(token.expose()))
    }

    /// Whether the file holds a token itself, and not hashes. A comment is no token.
    pub fn is_bare(path: &Path) -> bool {
        let text = text::read(path).unwrap_or_default();
        text.split_whitespace().count() == 1 && !text.trim_start().starts_with('#')
    }

    /// One token, which allows everything.
    pub fn of_operator(token: &[u8]) -> Self {
        let caller = Caller {
            name: OPERATOR.into(),
            digest: Sha256::digest(token).into(),
            grants: Grant::value_variants().to_vec(),
            prefixes: vec![Vec::new()],
        };
        Self {
            callers: vec![Arc::new(caller)],
            warnings: Vec::new(),
        }
    }

    /// Reads the lines of a file, and names the first invalid one.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (tokens, first_error) = Self::of_valid_lines(text.lines());
        first_error.map_or(Ok(tokens), Err)
    }

    /// The tokens of the valid lines, and the error of the first other line.
    fn of_valid_lines<'a>(lines: impl Iterator<Item = &'a str>) -> (Self, Option<String>) {
        let mut callers: Vec<(usize, Caller)> = Vec::new();
        let mut warnings = Vec::new();
        let mut first_error = None;
        for (line, text) in (1..).zip(lines.map(str::trim)) {
            if text.is_empty() || text.starts_with('#') {
                continue;
            }
            let unique = |caller: Caller| match callers.iter().find(|(_, c)| c.name == caller.name)
            {
                Some((first, Caller { name, .. })) => {
                    Err(format!("the name {name} is already used in line {first}"))
                }
                None => Ok(caller),
            };
            match Caller::parse(text).and_then(unique) {
                Ok(caller) => {
                    let found = mistakes::in_line(text, &caller, &callers).into_iter();
                    warnings.extend(found.map(|mistake| format!("line {line}: {mistake}")));
                    callers.push((line, caller));
                }
                Err(why) => first_error = first_error.or(Some(format!("line {line}: {why}"))),
            }
        }
        let callers = callers.into_iter().map(|(_, caller)| Arc::new(caller));
        let callers = callers.collect();
        (Self { callers, warnings }, first_error)
    }

    /// Finds the owner of a token, in constant time.
    pub fn find(&self, token: &[u8]) -> Option<&Arc<Caller>> {
        let shown: [u8; 32] = Sha256::digest(token).into();
        let mut found = None;
        for caller in &self.callers {
            if caller.digest.ct_eq(&shown).into() {
                found = Some(caller);
            }
        }
        found
    }

    /// Finds the owner of a token, if it has this name.
    pub fn find_named(&self, name: &[u8], token: &[u8]) -> Option<&Arc<Caller>> {
        self.find(token)
            .filter(|caller| caller.name.as_bytes() == name)
    }

    /// Whether the token of an earlier caller still grants all that it did.
    pub fn upholds(&self, earlier: &Arc<Caller>) -> bool {
        let covers = |now: &Caller| {
            let has = |grant: &Grant| earlier.prefixes.iter().all(|it| now.may(*grant, it));
            now.digest == earlier.digest && earlier.grants.iter().all(has)
        };
        (self.callers.iter()).any(|now| Arc::ptr_eq(now, earlier) || covers(now))
    }
}

impl Credential for Tokens {
    const AFTER_FAILURE: &str = "only the tokens in valid lines are accepted";

    /// A token that the file lacks is revoked, whatever else is wrong with the file.
    fn after_failure(&self, file: &Path) -> Option<Self> {
        let lines = secret::readable_lines(file);
        Some(Self::of_valid_lines(lines.iter().map(String::as_str)).0)
    }

    fn problem(&self) -> Option<String> {
        let why =
            "the file has no token, so every request is refused: create one with quorate token new";
        self.callers.is_empty().then(|| why.to_owned())
    }

    fn warnings(&self) -> Vec<String> {
        self.warnings.clone()
    }
}

impl Caller {
    /// A caller for a new token.
    pub fn new(
        name: &str,
        token: &[u8],
        grants: Vec<Grant>,
        prefixes: Vec<Vec<u8>>,
    ) -> Result<Self, String> {
        let caller = Self {
            name: name.into(),
            digest: Sha256::digest(token).into(),
            grants,
            prefixes,
        };
        caller.checked()
    }

    /// A caller without a token, who may only view the cluster.
    pub fn observer() -> Self {
        Self {
            name: "observer".into(),
            digest: [0; 32],
            grants: vec![Grant::Status],
            prefixes: Vec::new(),
        }
    }

    /// Whether the caller has this grant, for any prefix.
    pub fn has(&self, grant: Grant) -> bool {
        self.grants.iter().any(|has| has.includes(grant))
    }

    /// Whether the caller has this grant for the key.
    pub fn may(&self, grant: Grant, key: &[u8]) -> bool {
        self.has(grant) && self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Checks that the caller has the grant for the key, or for any prefix if there is no key.
    pub fn authorize(&self, grant: Grant, key: Option<&[u8]>) -> Result<(), NotGranted> {
        if key.map_or_else(|| self.has(grant), |key| self.may(grant, key)) {
            return Ok(());
        }
        let name = self.name.clone();
        Err(NotGranted { name, grant })
    }

    /// The readable prefixes within `asked`: sorted, and not overlapping.
    pub fn readable(&self, asked: &[u8]) -> Vec<Vec<u8>> {
        self.granted(Grant::Read, asked)
    }

    /// The same for any grant.
    pub fn granted(&self, grant: Grant, asked: &[u8]) -> Vec<Vec<u8>> {
        if self.may(grant, asked) {
            return vec![asked.to_vec()];
        }
        let granted = self.prefixes.iter().filter(|_| self.has(grant));
        let mut below: Vec<_> = granted.filter(|p| p.starts_with(asked)).cloned().collect();
        below.sort();
        below.dedup_by(|later, first| later.starts_with(first));
        below
    }

    fn parse(line: &str) -> Result<Self, String> {
        let words = line.split_whitespace();
        let mut words = words.take_while(|word| word.bytes().any(|byte| byte != b'#'));
        mistakes::refuse_dangerous(&words.clone().collect::<Vec<_>>())?;
        let name = words.next().unwrap_or_default();
        let digest = words.next().and_then(digest).ok_or(
            "the name must be followed by sha256: and the 64 hex digits of the token's hash, as \
             quorate token new writes them",
        )?;
        let grants = words.next().unwrap_or_default();
        let grants = grants.split(',').map(|grant| {
            Grant::from_str(grant, true).map_err(|_unknown| {
                format!(
                    "unknown grant {grant:?}: use read, write, metrics, status, operate or backup"
                )
            })
        });
        let prefix = |word: &str| match word {
            EVERY_KEY => Ok(Vec::new()),
            _ => percent_decoded(word).ok_or_else(|| {
                format!(
                    "the key prefix {word} contains a percent sign that is not followed by two \
                     hex digits"
                )
            }),
        };
        Self {
            name: name.into(),
            digest,
            grants: grants.collect::<Result<_, _>>()?,
            prefixes: words.map(prefix).collect::<Result<_, _>>()?,
        }
        .checked()
    }

    fn checked(self) -> Result<Self, String> {
        let is_plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if !(1..=63).contains(&self.name.len()) || !self.name.bytes().all(is_plain) {
            let name = &self.name;
            return Err(format!(
                "invalid name {name:?}: use 1 to 63 characters from A-Z a-z 0-9 . _ -"
            ));
        }
        let is_of_keys = |grant: &Grant| matches!(grant, Grant::Read | Grant::Write);
        match (self.grants.iter().any(is_of_keys), self.prefixes.is_empty()) {
            _ if self.grants.is_empty() => Err("the token has no grants".to_owned()),
            (true, true) => {
                Err("read and write must be followed by a key prefix, or * for all keys".to_owned())
            }
            (false, false) => Err("a key prefix is valid only with read or write".to_owned()),
            (true, false) | (false, true) => Ok(self),
        }
    }
}

/// The caller's line in a token file.
impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {DIGEST}{}", self.name, hex(&self.digest))?;
        let grants: Vec<&str> = self.grants.iter().map(|grant| grant.as_str()).collect();
        write!(f, " {}", grants.join(","))?;
        self.prefixes
            .iter()
            .try_for_each(|prefix| match &prefix[..] {
                [] => write!(f, " {EVERY_KEY}"),
                prefix => write!(f, " {}", percent_encoded_prefix(prefix)),
            })
    }
}

/// Omits the token's hash.
impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Caller").field(&self.name).finish()
    }
}

impl Grant {
    /// A change of the cluster begins with reading its plan, and the status shows the metrics.
    fn includes(self, other: Self) -> bool {
        self == other
            || matches!(
                (self, other),
                (Self::Operate, Self::Status) | (Self::Operate | Self::Status, Self::Metrics)
            )
    }

    /// The grant's name in a token file.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Metrics => "metrics",
            Self::Status => "status",
            Self::Operate => "operate",
            Self::Backup => "backup",
        }
    }
}

fn digest(word: &str) -> Option<[u8; 32]> {
    let (front, hex) = word.split_at_checked(DIGEST.len())?;
    let plain = hex.len() == 64 && front.eq_ignore_ascii_case(DIGEST);
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let pairs = hex.as_bytes().as_chunks().0.iter();
    let bytes = pairs.map(|&[high, low]| u8::try_from(digit(high)? << 4 | digit(low)?).ok());
    let bytes: Vec<u8> = bytes.collect::<Option<_>>()?;
    bytes.try_into().ok().filter(|_| plain)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::proptest;

    use super::*;

    const HASH: &str = "sha256:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";

    #[test]
    fn a_file_names_callers_and_what_they_may_do() {
        let other = "SHA256:60303AE22B998861BCE3B28F33EEC1BE758A213C86C93C076DBE9F558C11C752";
        let text = format!(
            "# the shop\r\n\r\n shop\t{HASH}  read,Write cart/ a%20b #x # for me\r\nscraper {other} metrics"
        );
        let tokens = Tokens::parse(&text).unwrap();
        assert!(tokens.find(b"another").is_none());
        let shop = tokens.find(b"test").unwrap();
        assert_eq!(&*shop.name, "shop");
        let rows = [
            (Grant::Read, "cart/1", true),
            (Grant::Write, "cart/", true),
            (Grant::Read, "a b", true),
            (Grant::Read, "#x", true),
            (Grant::Read, "forecast", false),
            (Grant::Read, "cart", false),
            (Grant::Read, "session/1", false),
        ];
        for (grant, key, may) in rows {
            assert_eq!(shop.may(grant, key.as_bytes()), may, "{grant:?} {key}");
        }
        let scraper = tokens.find(b"test2").unwrap();
        assert!(scraper.has(Grant::Metrics));
        assert!(!scraper.has(Grant::Status) && !scraper.may(Grant::Read, b"a"));
    }

    #[test]
    fn a_broken_line_is_named_with_what_is_wrong() {
        let rows = [
            (
                format!("a {HASH} read *\n\na {HASH} write *"),
                "line 3: the name a is already used in line 1",
            ),
            (
                "a secret read *".to_owned(),
                "line 1: the name must be followed by sha256:",
            ),
            (
                format!("a {HASH}0 read *"),
                "line 1: the name must be followed",
            ),
            (format!("a {HASH}"), "line 1: unknown grant \"\""),
            (
                format!("a {HASH} reed *"),
                "unknown grant \"reed\": use read,",
            ),
            (format!("a {HASH} read"), "must be followed by a key prefix"),
            (
                format!("a {HASH} metrics *"),
                "a key prefix is valid only with read or write",
            ),
            (
                format!("a {HASH} read %2"),
                "not followed by two hex digits",
            ),
            (format!("a:b {HASH} read *"), "invalid name \"a:b\""),
        ];
        for (text, want) in rows {
            let refused = Tokens::parse(&text).unwrap_err();
            assert!(refused.contains(want), "{text}: {refused}");
        }
    }

    #[test]
    fn a_file_without_tokens_admits_nobody() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["", "\n", "# nobody\n", "####################\n"] {
            std::fs::write(&file, text).unwrap();
            for read in [Tokens::read, Tokens::read_of_operators] {
                let tokens = read("--f", file.path()).unwrap();
                assert!(tokens.find(text.trim().as_bytes()).is_none(), "{text}");
                assert!(tokens.problem().is_some(), "{text}");
            }
        }
    }

    proptest! {
        #[test]
        fn a_line_reads_back(prefixes: Vec<Vec<u8>>, token: [u8; 16]) {
            let grants = if prefixes.is_empty() { Grant::Operate } else { Grant::Write };
            let caller = Caller::new("n-1", &token, vec![grants], prefixes).unwrap();
            assert_eq!(Caller::parse(&caller.to_string()), Ok(caller));
        }

        #[test]
        fn any_text_is_read_or_refused(text: String) {
            let _read = Tokens::parse(&text).is_ok();
        }
    }
}
