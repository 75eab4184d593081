//! The tests of this folder. They are one binary, because each binary would compile and link the
//! same generic code again.

mod logged;
mod released;
mod runs;
mod versions;
