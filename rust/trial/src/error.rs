//! The error of all functions.

use std::fmt;

/// A text for people. If `main` returns the error or unwraps it, the text becomes the reason of the
/// failed trial.
///
/// ```no_run
/// if let Err(error) = bonfire_trial::Trial::current() {
///     eprintln!("{error}");
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Error(String);

/// A result with an [`Error`].
///
/// ```no_run
/// fn seed() -> bonfire_trial::Result<u64> {
///     Ok(bonfire_trial::Trial::current()?.seed())
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Wraps a text, or the error of another library.
    ///
    /// ```no_run
    /// let number: u8 = "7".parse().map_err(bonfire_trial::Error::new)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn new(text: impl fmt::Display) -> Error {
        Error(text.to_string())
    }

    pub(crate) fn cannot(
        action: &str,
        object: impl fmt::Display,
        cause: impl fmt::Display,
    ) -> Error {
        Error(format!("cannot {action} {object}: {cause}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// `main` and `unwrap` print this form.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}
