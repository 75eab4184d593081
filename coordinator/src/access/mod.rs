//! Who may connect and what they may do: tokens, permissions and certificates.

pub(crate) mod caller;
pub(crate) mod paths;
pub(crate) mod permissions;
pub(crate) mod tls;
pub(crate) mod tokens;
