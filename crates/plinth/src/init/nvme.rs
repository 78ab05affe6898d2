//! The pool for small objects that `plinth init` founds where nodes have NVMe drives beside their rotating ones.

use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::cluster::pools::*;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::stripe::Code;

/// The pool's id.
pub const POOL: PoolId = PoolId(1);
/// The code of large clusters. Flash is rebuilt within minutes, so two parity fragments are enough.
const CODE_MAX: Code = Code::new(4, 2);

/// Returns the pool's code for so many failure domains.
pub fn code(domains: usize) -> Code {
    Some(Code::for_domains(domains)).filter(|code| code.width() <= CODE_MAX.width()).unwrap_or(CODE_MAX)
}

/// Returns the pools of a cluster whose NVMe drives are in so many failure domains. Fails where small objects would be
/// less safe than the others.
pub fn pools(domains: usize, main: Striping) -> Result<Pools, Error> {
    let code = code(domains);
    if code.m < main.code.m.min(CODE_MAX.m) {
        let text = format!("NVMe drives in {domains} failure domains are too few: small objects would get code {code}");
        return Err(Error::new(ErrorCode::Plan, text));
    }
    let (device, small) = (DeviceClass::Nvme, SmallObjects { pool: POOL, bytes_max: SMALL_OBJECT_BYTES });
    let striping = Striping { code, ..main };
    Ok(Pools {
        pools: vec![PoolRecord { pool: POOL, name: device.name().into(), device: Some(device), striping }],
        classes: vec![ClassRecord { class: StorageClass::Standard, pool: PoolId::DEFAULT, small: Some(small) }],
        packs_daily: false,
    })
}
