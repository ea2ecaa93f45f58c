//! About how large operations and their results are in a message.

use bytes::Bytes;

use super::{Action, Done, MintReply};
use crate::dynamo::version::{Edit, KeyCommand, Mint, Returned};
use crate::wire::state::size_hint;

/// About how many bytes the values in a mint take.
#[must_use]
pub fn mint_size(mint: &Mint) -> usize {
    let edit = mint
        .terms
        .change
        .as_ref()
        .and_then(|change| change.edit.as_ref());
    mint.body.length()
        + edit.map_or(0, Edit::size)
        + mint
            .terms
            .commands
            .iter()
            .map(KeyCommand::size)
            .sum::<usize>()
        + mint.merged.as_deref().map_or(0, size_hint)
}

impl Action {
    /// About how many bytes it takes in a message.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::Read => 64,
            Self::Write(state) => 64 + state.len(),
            Self::Mint(mint) => 256 + mint_size(mint),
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
            Self::Mint(MintReply::Minted(minted) | MintReply::Unsynced(minted)) => {
                256 + minted.state.len() + minted.returned.iter().map(Returned::size).sum::<usize>()
            }
            Self::Mint(
                MintReply::AlreadyExists(state)
                | MintReply::NothingToDelete(state)
                | MintReply::Unfit(_, state)
                | MintReply::TooManySiblings(state),
            ) => 256 + state.len(),
        }
    }
}
