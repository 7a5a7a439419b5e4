//! Parses and executes the farm's control commands. Each command and each reply is one line.

use core::ops::Range;
use core::str::FromStr;

use thiserror::Error;

use crate::farm::{Farm, FarmError};
use crate::fault::{FaultError, OriginFault};
use crate::kernel::KernelCounts;

/// A command that controls a running origin farm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FarmCommand {
    /// `fault 0-99 reset-body`: sets the fault of the given origins.
    Fault(OriginRange, OriginFault),
    /// `clear 0-99`: removes the faults of the given origins.
    Clear(OriginRange),
    /// `stats`: reports the farm's and the kernel's counters as JSON.
    Stats,
    /// `quit`: stops the farm.
    Quit,
}

/// Some or all of a farm's origins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OriginRange {
    /// All origins of the farm.
    All,
    /// The origins whose indices are in this range.
    Some(Range<u32>),
}

/// An error in parsing or executing a control command.
#[derive(Debug, Error)]
pub enum CommandError {
    /// The command name is unknown, or the number of arguments is wrong.
    #[error("no such command: {0:?}; try: fault 0-99 reset-body, clear all, stats, quit")]
    Unknown(String),
    /// The origin range does not have the form `all`, `7` or `0-99`.
    #[error("origins are written as all, 7, or 0-99, not {0:?}")]
    Span(String),
    /// The fault in the command is invalid.
    #[error(transparent)]
    Fault(#[from] FaultError),
    /// The farm failed to execute the command.
    #[error(transparent)]
    Farm(#[from] FarmError),
    /// The kernel's counters cannot be read.
    #[error("cannot read the kernel's counters: {0}")]
    Kernel(#[from] std::io::Error),
}

impl FarmCommand {
    /// Executes the command on `farm` and returns a one-line reply. For [`FarmCommand::Quit`], the
    /// caller must stop the farm itself.
    ///
    /// # Errors
    ///
    /// Fails if the farm cannot change the fault, or if the kernel's counters cannot be read.
    pub fn run(&self, farm: &Farm) -> Result<String, CommandError> {
        match self {
            Self::Fault(span, fault) => {
                let origins = span.range(farm);
                farm.set_fault(origins.clone(), *fault)?;
                Ok(format!(
                    "origins {}-{}: {fault}",
                    origins.start,
                    origins.end - 1
                ))
            }
            Self::Clear(span) => {
                let origins = span.range(farm);
                farm.clear_fault(origins.clone())?;
                Ok(format!(
                    "origins {}-{}: healthy",
                    origins.start,
                    origins.end - 1
                ))
            }
            Self::Stats => {
                let json = serde_json::json!({
                    "farm": farm.counts(),
                    "kernel": KernelCounts::read()?,
                });
                Ok(json.to_string())
            }
            Self::Quit => Ok("stopping".to_owned()),
        }
    }
}

impl FromStr for FarmCommand {
    type Err = CommandError;

    fn from_str(line: &str) -> Result<Self, CommandError> {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        match words[..] {
            ["fault", span, fault] => Ok(Self::Fault(span.parse()?, fault.parse()?)),
            ["clear", span] => Ok(Self::Clear(span.parse()?)),
            ["stats"] => Ok(Self::Stats),
            ["quit"] => Ok(Self::Quit),
            _ => Err(CommandError::Unknown(line.to_owned())),
        }
    }
}

impl OriginRange {
    fn range(&self, farm: &Farm) -> Range<u32> {
        match self {
            Self::All => 0..farm.count(),
            Self::Some(range) => range.clone(),
        }
    }
}

impl FromStr for OriginRange {
    type Err = CommandError;

    /// Parses `all`, a single index such as `7`, or an inclusive range such as `0-99`.
    fn from_str(text: &str) -> Result<Self, CommandError> {
        if text == "all" {
            return Ok(Self::All);
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (first.parse::<u32>(), last.parse::<u32>()) {
            (Ok(first), Ok(last)) if first <= last && last < u32::MAX => {
                Ok(Self::Some(first..last + 1))
            }
            _ => Err(CommandError::Span(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::ExchangeStage;
    use crate::options::FarmOptions;

    #[test]
    fn commands_are_understood() {
        let parse = |line: &str| line.parse::<FarmCommand>().unwrap();
        assert_eq!(
            parse("fault 0-99 reset-body"),
            FarmCommand::Fault(
                OriginRange::Some(0..100),
                OriginFault::Reset(ExchangeStage::Body)
            )
        );
        assert_eq!(parse(" clear  all "), FarmCommand::Clear(OriginRange::All));
        assert_eq!(
            parse("fault 7 slow=20"),
            FarmCommand::Fault(OriginRange::Some(7..8), OriginFault::SlowFirstByte(20))
        );
        for wrong in [
            "",
            "fault",
            "fault 9-3 hang",
            "clear x",
            "fault 1 nothing",
            "stats now",
        ] {
            assert!(wrong.parse::<FarmCommand>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn commands_act_and_errors_advise() {
        let farm = Farm::start(FarmOptions {
            count: 4,
            ..FarmOptions::default()
        })
        .unwrap();
        let say = |line: &str| {
            line.parse::<FarmCommand>()
                .and_then(|command| command.run(&farm))
        };
        assert_eq!(say("fault 1-2 hang").unwrap(), "origins 1-2: hang");
        assert_eq!(farm.fault(2), Some(OriginFault::Hang));
        assert_eq!(farm.fault(3), None);
        let error = say("fault 2-9 hang").unwrap_err().to_string();
        assert!(error.contains("below 4"), "{error}");
        say("clear all").unwrap();
        assert_eq!(farm.fault(2), None);
        assert!(say("stats").unwrap().contains("\"requests\":0"));
    }
}
