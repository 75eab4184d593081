//! The tests of this folder. They are one binary, because each binary would compile and link the
//! same generic code again.

mod external;
mod log_format;
mod released;
mod requirements;
mod spaces;
mod stories;
mod warm_start;
