//! Constants of the journal format, which [`super::journal`] describes.

/// Ends every batch.
pub(super) const MAGIC: [u8; 4] = *b"FJL\x03";
/// Length of a start mark.
pub(super) const START_BYTES: usize = 1 + 4 + 8;
/// Length of an end mark.
pub(super) const END_BYTES: usize = 1 + 8 + MAGIC.len();

/// A journal holds zeros where nothing was written yet.
pub(super) static ZEROS: [u8; 512 * 1024] = [0; _];
