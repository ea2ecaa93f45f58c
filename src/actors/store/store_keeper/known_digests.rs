//! The digests of recently written records. The next write of a record removes its digest from the tree, and
//! would otherwise compute it a second time.

use crate::dynamo::key::Key;

/// They take 1 MiB.
const PLACES: usize = 1 << 16;

/// Each key has one place, which it shares with others. An entry is valid only for the record with the same
/// checksum, so a failed commit or a removal need not clear it.
pub(super) struct KnownDigests(Vec<(u64, u64)>);

impl KnownDigests {
    pub(super) fn new() -> Self {
        Self(vec![(0, 0); PLACES])
    }

    pub(super) fn note(&mut self, key: &Key, checksum: u32, digest: u64) {
        let (place, tag) = place_and_tag(key, checksum);
        if let Some(entry) = self.0.get_mut(place) {
            *entry = (tag, digest);
        }
    }

    pub(super) fn of(&self, key: &Key, checksum: u32) -> Option<u64> {
        let (place, tag) = place_and_tag(key, checksum);
        let (known, digest) = *self.0.get(place)?;
        (known == tag).then_some(digest)
    }
}

fn place_and_tag(key: &Key, checksum: u32) -> (usize, u64) {
    let hash = key.hash().as_u64();
    let place = usize::try_from(hash % PLACES as u64).unwrap_or(0);
    (place, hash ^ u64::from(checksum))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fake::key;

    #[test]
    fn p8_a_digest_is_known_only_for_the_same_key_and_the_same_record() {
        let (mut known, own) = (KnownDigests::new(), key("k"));
        let shares_place = |it: &Key| place_and_tag(it, 0).0 == place_and_tag(&own, 0).0;
        let mut others = (0..1 << 24).map(|n| key(&format!("{n}")));
        let other = others.find(shares_place).unwrap();
        known.note(&own, 1, 7);
        let asked = [(&own, 1), (&own, 2), (&other, 1)];
        assert_eq!(
            asked.map(|(key, sum)| known.of(key, sum)),
            [Some(7), None, None]
        );
    }
}
