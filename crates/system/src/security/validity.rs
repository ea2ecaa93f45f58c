//! The period in which a certificate is valid, and when it is due for renewal.

use x509_cert::Certificate;
use x509_cert::time::Time;

use crate::clock::Stamp;

const DAY_MS: u64 = 86_400_000;

/// The longest warning before a certificate expires.
const NOTICE_MS: u64 = 14 * DAY_MS;

/// The first and the last moment at which a certificate is valid.
#[derive(Debug, Clone, Copy)]
pub struct Validity {
    start: Stamp,
    /// The last moment.
    pub end: Stamp,
}

impl Validity {
    pub(super) fn of(certificate: &Certificate) -> Self {
        let stamp = |time: Time| Stamp(time.to_unix_duration().as_secs() * 1000);
        let validity = certificate.tbs_certificate().validity();
        Self {
            start: stamp(validity.not_before),
            end: stamp(validity.not_after),
        }
    }

    /// Refuses a certificate that has expired or is not valid yet.
    pub(super) fn check(self, now: Stamp) -> Result<(), String> {
        if now > self.end {
            return Err(format!("the certificate expired on {}", self.end));
        }
        if now < self.start {
            return Err(format!(
                "the certificate is not valid before {}",
                self.start
            ));
        }
        Ok(())
    }

    /// Whether the certificate expires soon, or has expired. A short-lived one is reported only in
    /// the last quarter of its life, so that automatic renewal comes first.
    pub fn is_expiring(self, now: Stamp) -> bool {
        let life = self.end.0.saturating_sub(self.start.0);
        now.0 + NOTICE_MS.min(life / 4) > self.end.0
    }

    pub(super) fn problem(self, now: Stamp) -> Option<String> {
        let renew = || format!("the certificate expires on {}: renew it", self.end);
        let invalid = self.check(now).err();
        invalid.or_else(|| self.is_expiring(now).then(renew))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_begins_two_weeks_or_a_quarter_of_the_life_before_the_end() {
        let rows = [
            (100, 9, "not valid before 1970-01-11"),
            (100, 86, "valid"),
            (100, 87, "expires on 1970-04-11"),
            (100, 101, "expired on 1970-04-11"),
            (18, 16, "valid"),
            (18, 17, "expires on 1970-01-19"),
        ];
        for (end, now, want) in rows {
            let [start, end, now] = [10, end, now].map(|day| Stamp(day * DAY_MS));
            let problem = Validity { start, end }.problem(now);
            assert_eq!(problem.is_none(), want == "valid", "{now}: {problem:?}");
            assert!(problem.is_none_or(|text| text.contains(want)), "{now}");
        }
    }
}
