//! Why a node or a server can't be reached.

use std::fmt;

/// The reason why a node can't be reached.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Absence {
    /// The cause, for code that acts on it.
    pub cause: AbsenceCause,
    /// The description for people.
    pub text: String,
}

impl From<String> for Absence {
    /// Creates a reason whose cause is [`AbsenceCause::Other`].
    fn from(text: String) -> Self {
        AbsenceCause::Other.with_text(text)
    }
}

impl fmt::Display for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The causes of an [`Absence`] that have their own advice.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum AbsenceCause {
    /// A certificate was rejected, possibly because of a wrong clock.
    Clock,
    /// The member waits for key shares.
    Sealed,
    /// A node with another ID has the member's address.
    OtherDataDirectory,
    /// No process listens at the address.
    Stopped,
    /// The host name can't be looked up.
    Lookup,
    /// A write to the member's disk hangs.
    HungDisk,
    /// Any other cause, or one that only a newer release knows.
    #[default]
    Other,
}

impl AbsenceCause {
    const NAMES: [(Self, &'static str); 6] = [
        (Self::Clock, "clock"),
        (Self::Sealed, "sealed"),
        (Self::OtherDataDirectory, "other_data_directory"),
        (Self::Stopped, "stopped"),
        (Self::Lookup, "lookup"),
        (Self::HungDisk, "hung_disk"),
    ];

    /// Returns the name used in JSON.
    pub fn as_str(self) -> &'static str {
        Self::NAMES
            .into_iter()
            .find(|(cause, _)| *cause == self)
            .map_or("other", |(_, name)| name)
    }

    /// Returns the cause with this `name` in JSON.
    pub fn named(name: &str) -> Self {
        Self::NAMES
            .into_iter()
            .find(|(_, cause_name)| *cause_name == name)
            .map_or(Self::Other, |(cause, _)| cause)
    }

    /// Combines this cause with its description.
    pub fn with_text(self, text: String) -> Absence {
        Absence { cause: self, text }
    }
}
