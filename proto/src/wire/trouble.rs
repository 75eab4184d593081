//! What a worker finds wrong with its machine or its GPUs.

use bonfire_domain::order::{Trouble, TroubleKind};

use super::{LABEL_BYTES_MAX, NAME_BYTES_MAX, SLOTS_MAX, WireError, check_max, cut, text};
use crate::pb;
use crate::pb::trouble::Kind;

impl From<Trouble> for pb::Trouble {
    fn from(trouble: Trouble) -> pb::Trouble {
        let kind = match trouble.kind {
            TroubleKind::Broken => Kind::Broken,
            TroubleKind::Occupied => Kind::Occupied,
            TroubleKind::Checking => Kind::Checking,
            TroubleKind::NoDriver => Kind::NoDriver,
            TroubleKind::NoEngine => Kind::NoEngine,
        };
        pb::Trouble {
            device: trouble.device,
            kind: kind.into(),
            text: cut(trouble.text, LABEL_BYTES_MAX),
        }
    }
}

pub(super) fn troubles(all: Vec<pb::Trouble>) -> Result<Vec<Trouble>, WireError> {
    check_max("status.troubles", all.len(), SLOTS_MAX)?;
    all.into_iter().map(trouble).collect()
}

fn trouble(m: pb::Trouble) -> Result<Trouble, WireError> {
    let kind = match m.kind() {
        Kind::Broken => TroubleKind::Broken,
        Kind::Occupied => TroubleKind::Occupied,
        Kind::Checking => TroubleKind::Checking,
        Kind::NoDriver => TroubleKind::NoDriver,
        Kind::NoEngine => TroubleKind::NoEngine,
    };
    let device = |device| text("trouble.device", device, NAME_BYTES_MAX);
    Ok(Trouble {
        device: m.device.map(device).transpose()?,
        kind,
        text: text("trouble.text", m.text, LABEL_BYTES_MAX)?,
    })
}
