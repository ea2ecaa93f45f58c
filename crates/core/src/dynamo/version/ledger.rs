//! What a strong key's record holds beside its value: its stamp, the receipts by which a retry is exact, and the marks
//! of transactions.
//!
//! A coordinator that gets no majority repeats its request, perhaps at another holder. The first attempt may have
//! survived inside a later write of another client, so only the record can know of it. The ledger is no part of the
//! value: it outlasts a delete and an expiry, and counts towards no limit.

use bytes::{BufMut, Bytes};

use super::{TransactionMarks, WriteStamp};

/// How long a receipt stays if its coordinator does not confirm it, in milliseconds. No request is retried that long.
const RECEIPT_MS: u64 = 30_000;

/// The most bytes of a record's receipts, apart from the receipt of its latest write.
const RECEIPTS_BYTES: usize = 16 << 20;

/// The bits of a request's id that follow its time.
const UNIQUE_BITS: u32 = 80;

/// The id, the attempt and the length of the reply.
const RECEIPT_HEADER: usize = 16 + 4 + 4;

/// The stamp, the receipts and the marks of a state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Ledger {
    pub stamp: WriteStamp,
    /// The highest id whose receipt was dropped without a confirmation, or 0.
    pub horizon: u128,
    /// The receipts, packed. Only the holder looks into them, so other nodes need not take them apart.
    pub receipts: Bytes,
    pub marks: TransactionMarks,
}

/// What one attempt of a request has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt<'a> {
    pub id: u128,
    pub attempt: u32,
    /// The encoded reply. It is empty if the attempt had no effect, so that a later attempt may be judged anew.
    pub reply: &'a [u8],
}

/// What a ledger says about an attempt of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precedent<'a> {
    /// The request has had no effect so far.
    None,
    /// An attempt has taken effect, with this reply.
    Applied(&'a [u8]),
    /// A later attempt has been answered, so this one must have no effect.
    Overtaken,
    /// The request's receipt may have been dropped. An id with a later time than this one would be accepted.
    Forgotten(u64),
}

/// The id of a request that begins at `time`, the cluster's time in milliseconds.
pub fn receipt_id(time: u64, unique: u128) -> u128 {
    u128::from(time) << UNIQUE_BITS | unique & ((1 << UNIQUE_BITS) - 1)
}

fn time_of(id: u128) -> u64 {
    u64::try_from(id >> UNIQUE_BITS).unwrap_or(u64::MAX)
}

impl Ledger {
    /// Whether a transaction has an intent or a verdict in the record.
    pub fn is_open(&self) -> bool {
        self.marks.oldest().is_some()
    }

    /// About how many bytes it takes in a record.
    pub fn size(&self) -> usize {
        96 + self.receipts.len() + self.marks.size()
    }

    pub fn receipts(&self) -> impl Iterator<Item = Receipt<'_>> {
        let mut rest = &self.receipts[..];
        std::iter::from_fn(move || {
            let (id, tail) = rest.split_first_chunk()?;
            let (attempt, tail) = tail.split_first_chunk()?;
            let (length, tail) = tail.split_first_chunk()?;
            let (reply, tail) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            rest = tail;
            Some(Receipt {
                id: u128::from_be_bytes(*id),
                attempt: u32::from_be_bytes(*attempt),
                reply,
            })
        })
    }

    pub fn precedent(&self, id: u128, attempt: u32) -> Precedent<'_> {
        match self.receipts().find(|it| it.id == id) {
            Some(receipt) if !receipt.reply.is_empty() => Precedent::Applied(receipt.reply),
            Some(receipt) if receipt.attempt >= attempt => Precedent::Overtaken,
            None if id <= self.horizon => Precedent::Forgotten(time_of(self.horizon)),
            Some(_) | None => Precedent::None,
        }
    }

    /// The ledger of the next state, which is made at the cluster's time `now`. It has no marks yet.
    #[must_use]
    pub fn next(
        &self,
        stamp: WriteStamp,
        own: Option<Receipt<'_>>,
        now: u64,
        is_confirmed: impl Fn(u128) -> bool,
    ) -> Self {
        let stays = |it: &Receipt| own.is_none_or(|own| own.id != it.id) && !is_confirmed(it.id);
        let mut kept: Vec<Receipt> = self.receipts().filter(stays).collect();
        kept.sort_unstable_by_key(|it| std::cmp::Reverse(it.id));
        let size = |it: &Receipt| RECEIPT_HEADER + it.reply.len();
        let (mut bytes, mut horizon) = (kept.iter().map(size).sum::<usize>(), self.horizon);
        while let Some(lowest) = kept.last()
            && (bytes > RECEIPTS_BYTES || time_of(lowest.id) + RECEIPT_MS < now)
        {
            horizon = horizon.max(lowest.id);
            bytes -= size(lowest);
            kept.pop();
        }
        let mut packed = Vec::with_capacity(bytes + own.as_ref().map_or(0, size));
        for receipt in own.iter().chain(&kept) {
            packed.put_u128(receipt.id);
            packed.put_u32(receipt.attempt);
            packed.put_u32(receipt.reply.len().try_into().unwrap_or(u32::MAX));
            packed.put_slice(receipt.reply);
        }
        Self {
            stamp,
            horizon,
            receipts: packed.into(),
            marks: TransactionMarks::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(ledger: &Ledger, id: u128, attempt: u32, reply: &[u8], now: u64) -> Ledger {
        let own = Receipt { id, attempt, reply };
        ledger.next(WriteStamp::NONE, Some(own), now, |_| false)
    }

    #[test]
    fn an_attempt_without_effect_stops_earlier_attempts_and_no_later_one() {
        let id = receipt_id(1, 1);
        let ledger = with(&Ledger::default(), id, 2, b"", 1);
        let precedents = [0, 2, 3].map(|attempt| ledger.precedent(id, attempt));
        assert_eq!(
            precedents,
            [Precedent::Overtaken, Precedent::Overtaken, Precedent::None]
        );
        let ledger = with(&ledger, id, 3, b"done", 1);
        assert_eq!(ledger.receipts().count(), 1);
        assert_eq!(ledger.precedent(id, 0), Precedent::Applied(b"done"));
    }

    #[test]
    fn a_confirmed_receipt_goes_without_raising_the_horizon() {
        let (id, earlier) = (receipt_id(5, 1), receipt_id(4, 9));
        let ledger = with(&Ledger::default(), id, 0, b"done", 5);
        let ledger = ledger.next(WriteStamp::NONE, None, 5, |it| it == id);
        assert_eq!(ledger.receipts().count(), 0);
        assert_eq!(ledger.precedent(earlier, 0), Precedent::None);
    }

    #[test]
    fn a_request_whose_receipt_was_dropped_for_its_age_is_refused() {
        let (old, new) = (receipt_id(5, 1), receipt_id(40_000, 1));
        let ledger = with(&Ledger::default(), old, 0, b"old", 5);
        let in_time = with(&ledger, new, 0, b"new", 30_005);
        assert_eq!(in_time.precedent(old, 1), Precedent::Applied(b"old"));
        let late = with(&ledger, new, 0, b"new", 30_006);
        assert_eq!(late.precedent(old, 1), Precedent::Forgotten(5));
        assert_eq!(late.precedent(receipt_id(6, 0), 0), Precedent::None);
    }

    #[test]
    fn beyond_their_size_the_lowest_receipts_go_but_never_that_of_the_write() {
        let (reply, ids) = (
            vec![1; RECEIPTS_BYTES / 2],
            [3, 2, 1].map(|it| receipt_id(it, 0)),
        );
        let add = |ledger, id: &u128| with(&ledger, *id, 0, &reply, 3);
        let ledger = ids.iter().fold(Ledger::default(), add);
        let kept: Vec<_> = ledger.receipts().map(|it| it.id).collect();
        assert_eq!((kept, ledger.horizon), (vec![ids[2], ids[0]], ids[1]));
    }

    #[test]
    fn truncated_receipts_are_read_up_to_the_cut() {
        let first = with(&Ledger::default(), 1, 0, b"one", 0);
        let whole = with(&first, 2, 0, b"two", 0).receipts;
        for length in 0..=whole.len() {
            let receipts = whole.slice(..length);
            let ledger = Ledger {
                receipts,
                ..Ledger::default()
            };
            assert_eq!(ledger.receipts().count(), length / (RECEIPT_HEADER + 3));
        }
    }
}
