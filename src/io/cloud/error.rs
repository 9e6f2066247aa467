//! Why a request to a cloud has failed.

use crate::engine::cloud_calls::Cause;
use std::time::Duration;

pub(super) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Error {
    pub cause: Cause,
    /// What has failed, and what an operator can do.
    pub text: String,
    pub retry_after: Duration,
}

impl Error {
    pub(crate) fn new(cause: Cause, text: impl Into<String>) -> Error {
        Error { cause, text: text.into(), retry_after: Duration::ZERO }
    }

    /// Whether it may be over with the next request.
    pub(crate) fn is_transient(&self) -> bool {
        self.cause < Cause::Refused
    }

    /// Adds a remedy, unless the error is transient.
    pub(crate) fn remedy(self, remedy: &str) -> Error {
        if self.is_transient() { self } else { Error { text: format!("{}; {remedy}", self.text), ..self } }
    }

    /// The error with the greatest cause, and the longest wait of all.
    pub(crate) fn worst(errors: impl IntoIterator<Item = Error>) -> Option<Error> {
        errors.into_iter().reduce(|first, next| {
            let retry_after = first.retry_after.max(next.retry_after);
            Error { retry_after, ..if next.cause > first.cause { next } else { first } }
        })
    }
}

/// For a request that the credentials need not allow. `None`: it was refused.
pub(super) fn if_allowed<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if !error.is_transient() => Ok(None),
        result => result.map(Some),
    }
}

impl From<String> for Error {
    fn from(text: String) -> Error {
        Error::new(Cause::Refused, text)
    }
}

impl From<&str> for Error {
    fn from(text: &str) -> Error {
        Error::new(Cause::Refused, text)
    }
}
