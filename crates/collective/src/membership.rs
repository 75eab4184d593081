//! The file with which a worker lets a user's program take its place in a group.
//!
//! Programs are built with other versions than their workers, so a line never changes its meaning,
//! and readers skip unknown lines.

use std::net::SocketAddr;

use rustls::pki_types::PrivateKeyDer;

use crate::identity::{Identity, Member, hex};

/// All that [`crate::Group::connect`] needs.
pub struct Membership {
    pub rank: usize,
    /// Where this member listens. Behind NAT, the others use another address.
    pub listen: SocketAddr,
    pub members: Vec<Member>,
    pub identity: Identity,
}

impl Membership {
    /// The text has the private key.
    pub fn to_text(&self) -> String {
        let mut text = format!("format 1\nrank {}\nlisten {}\n", self.rank, self.listen);
        text.extend(
            self.members
                .iter()
                .map(|member| format!("member {member}\n")),
        );
        text + &match &self.identity.certificate {
            Some((certificate, key)) => {
                format!("tls {} {}\n", hex(certificate), hex(key.secret_der()))
            }
            None => "tls none\n".to_owned(),
        }
    }

    pub fn parse(text: &str) -> Option<Membership> {
        let lines = text.strip_prefix("format 1\n")?.lines();
        let values = |name: &'static str| {
            lines
                .clone()
                .filter_map(move |line| line.strip_prefix(name))
        };
        let rank: usize = values("rank ").next()?.parse().ok()?;
        let members: Vec<Member> = values("member ")
            .map(Member::parse)
            .collect::<Option<_>>()?;
        let certificate = match values("tls ").next()? {
            "none" => None,
            both => {
                let (certificate, key) = both.split_once(' ')?;
                Some((
                    from_hex(certificate)?.into(),
                    PrivateKeyDer::try_from(from_hex(key)?).ok()?,
                ))
            }
        };
        let key = members.get(rank)?.key.clone();
        Some(Membership {
            rank,
            listen: values("listen ").next()?.parse().ok()?,
            members,
            identity: Identity { key, certificate },
        })
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_stays_and_encryption_is_never_dropped() {
        let key = "a".repeat(64);
        let head = format!("format 1\nrank 0\nlisten [::]:7500\nmember first:7500 {key}\n");
        let mut read = Membership::parse(&format!("{head}later 1\ntls none\n")).unwrap();
        assert_eq!(read.to_text(), format!("{head}tls none\n"));
        assert!(Membership::parse(&head).is_none());

        read.identity = Identity::new(true).unwrap();
        let again = Membership::parse(&read.to_text()).unwrap();
        assert_eq!(again.identity.certificate, read.identity.certificate);
    }
}
