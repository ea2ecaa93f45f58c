//! A number of bytes as people write it.

use std::str::FromStr;

use serde::{Deserialize, Deserializer, de};

/// A number of bytes, such as `512MiB`, `2G` or `1.5 gb`. Every unit is a power of 1024.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ByteSize(pub u64);

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("expected a size such as 512MiB, 2GiB or 1.5G, got {text:?}");
        parse(text).map(Self).ok_or_else(invalid)
    }
}

fn parse(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = text.get(number.len()..)?;
    let shift = match unit.strip_suffix('b').unwrap_or(unit) {
        "" => 0,
        "k" | "ki" => 10,
        "m" | "mi" => 20,
        "g" | "gi" => 30,
        "t" | "ti" => 40,
        _ => return None,
    };
    let number = number.trim_end();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u64 = [whole, fraction].concat().parse().ok()?;
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    ((u128::from(digits) << shift) / divisor).try_into().ok()
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "expected a size such as \"512MiB\" or \"2GiB\"")]
        enum WrittenSize {
            Bytes(u64),
            Text(String),
        }
        match WrittenSize::deserialize(deserializer)? {
            WrittenSize::Bytes(bytes) => Ok(Self(bytes)),
            WrittenSize::Text(text) => text.parse().map_err(de::Error::custom),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_people_type_them() {
        let same = [
            "1536MiB",
            "1536m",
            "1536 MB",
            "1536Mi",
            "1.5G",
            "1.50gb",
            " 1.5 GiB\n",
            "1.5Gi",
            "1572864k",
            "1610612736",
            "1610612736B",
        ];
        for text in same {
            assert_eq!(text.parse(), Ok(ByteSize(1536 << 20)), "{text:?}");
        }
        let invalid = [
            "",
            "G",
            ".",
            "-1G",
            "1,5G",
            "1.2.3G",
            "2GG",
            "2 gigs",
            "50%",
            "1e9",
            "99999999T",
            "２G",
        ];
        for text in invalid {
            let error = text.parse::<ByteSize>().unwrap_err();
            assert!(error.ends_with(&format!("got {text:?}")), "{error}");
        }
    }
}
