//! About how large operations and their results are in a message.

use bytes::Bytes;

use super::{Action, Done, MintReply, Minted};

impl Action {
    /// About how many bytes it takes in a message.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::Read => 64,
            Self::Write(state) => 64 + state.len(),
            Self::Mint(mint) => {
                let merged = mint.merged.iter().flat_map(|state| &state.siblings);
                let merged = merged.map(|sibling| 64 + sibling.body.length());
                256 + mint.body.length() + merged.sum::<usize>()
            }
        }
    }
}

impl Done {
    /// About how many bytes it takes in a message.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::Read(state) => 64 + state.as_ref().map_or(0, Bytes::len),
            Self::Written | Self::Mint(MintReply::RequestReused) => 64,
            Self::Mint(
                MintReply::Minted(Minted { state, .. })
                | MintReply::Unsynced(Minted { state, .. })
                | MintReply::AlreadyExists(state)
                | MintReply::NothingToDelete(state)
                | MintReply::TooManySiblings(state),
            ) => 256 + state.len(),
        }
    }
}
