//! What an error answer says.

use serde::Deserialize;

use super::Answer;

/// The fields that every error answer has.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ErrorBody {
    pub message: String,
    pub code: String,
    pub outcome: String,
}

impl Answer {
    /// The code of an error.
    pub fn code(&self) -> String {
        self.error_body().code
    }

    /// Whether the request had no effect, and another node may accept it.
    pub fn is_retryable_elsewhere(&self) -> bool {
        self.status == 503 && self.error_body().outcome == "not_applied"
    }

    /// Whether the request failed, and may have had an effect. A proxy's error does not say.
    pub fn is_in_doubt(&self) -> bool {
        self.status >= 500 && self.error_body().outcome != "not_applied"
    }

    /// Parses the body of an error. A proxy may send a body in another format.
    pub fn error_body(&self) -> ErrorBody {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| ErrorBody {
            message: "the response is not from a Quorate node".to_owned(),
            ..ErrorBody::default()
        })
    }
}
