//! The description of an invalid setting. It never names the section; the owner of the section adds
//! that.

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigProblem {
    /// The key within its section.
    pub key: &'static str,
    /// The rejected value.
    pub value: String,
    /// The allowed values, or the rule that the value breaks.
    pub allowed: String,
}
