//! Converts health conditions: the faults that a worker finds in its machine or its GPUs.

use bonfire_domain::messages::order::{HealthCondition, HealthConditionKind};

use super::{LABEL_BYTES_MAX, NAME_BYTES_MAX, SLOTS_MAX, WireError, check_max, text, truncate};
use crate::pb;
use crate::pb::trouble::Kind;

impl From<HealthCondition> for pb::Trouble {
    fn from(health_condition: HealthCondition) -> pb::Trouble {
        let kind = match health_condition.kind {
            HealthConditionKind::Broken => Kind::Broken,
            HealthConditionKind::Occupied => Kind::Occupied,
            HealthConditionKind::Checking => Kind::Checking,
            HealthConditionKind::NoDriver => Kind::NoDriver,
            HealthConditionKind::NoEngine => Kind::NoEngine,
        };
        pb::Trouble {
            device: health_condition.device,
            kind: kind.into(),
            text: truncate(health_condition.text, LABEL_BYTES_MAX),
        }
    }
}

pub(super) fn health_conditions(
    messages: Vec<pb::Trouble>,
) -> Result<Vec<HealthCondition>, WireError> {
    check_max("status.troubles", messages.len(), SLOTS_MAX)?;
    messages.into_iter().map(health_condition).collect()
}

fn health_condition(m: pb::Trouble) -> Result<HealthCondition, WireError> {
    let kind = match m.kind() {
        Kind::Broken => HealthConditionKind::Broken,
        Kind::Occupied => HealthConditionKind::Occupied,
        Kind::Checking => HealthConditionKind::Checking,
        Kind::NoDriver => HealthConditionKind::NoDriver,
        Kind::NoEngine => HealthConditionKind::NoEngine,
    };
    let device = |device| text("trouble.device", device, NAME_BYTES_MAX);
    Ok(HealthCondition {
        device: m.device.map(device).transpose()?,
        kind,
        text: text("trouble.text", m.text, LABEL_BYTES_MAX)?,
    })
}
