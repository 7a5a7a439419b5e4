//! The explanation of a verdict as text for people.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The text with which `watchfire why` and the status page explain a verdict. Its wording can change
/// in any release.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct Explanation {
    /// The sentence that states the origin's verdict on this server.
    pub headline: String,
    /// The details, in the order in which they are shown.
    pub facts: Vec<Fact>,
}

/// One detail of an explanation.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct Fact {
    /// The subject, such as `owner`. It is in capitals if it needs attention, and empty if the text
    /// continues the previous fact.
    pub label: String,
    /// The description. Any further lines are a table with aligned columns.
    pub text: String,
}

impl Fact {
    /// Creates a fact from its two fields.
    #[must_use]
    pub fn new(label: &str, text: impl Into<String>) -> Self {
        Self {
            label: label.to_owned(),
            text: text.into(),
        }
    }
}
