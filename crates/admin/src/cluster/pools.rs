//! `plinth pool`: makes pools, gives them disks, and maps storage classes to them.

use super::answers::{PoolChange as Changed, PoolList};
use super::requests::{AddToPool, CreatePool, MapClass};
use crate::cluster::feature::require;
use crate::columns::table;
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::health::pools::{self, PoolView};
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, Feature, State};
use plinth_protocol::cluster::pools::{
    ASSIGNED_DISKS_MAX, ClassRecord, PoolChange, PoolId, PoolRecord, SmallObjects, Striping,
};
use plinth_protocol::meta::ClusterCommand;
use plinth_protocol::object::class::StorageClass;

/// Finds a pool by its name; without one, the default pool.
pub(crate) fn find(map: &ClusterMap, name: Option<&str>) -> Result<PoolId, Error> {
    let (Some(name), pools) = (name, map.pools()) else { return Ok(PoolId::DEFAULT) };
    pools.named(name).ok_or_else(|| {
        let names = Vec::from_iter(pools.ids().map(|pool| pools.name(pool))).join(", ");
        Error::new(ErrorCode::NotFound, format!("there is no pool {name}; pools are {names}"))
    })
}

/// Lists the pools.
pub(crate) async fn list(operator: &Operator) -> Result<Report<PoolList>, Error> {
    let look = operator.look().await?;
    let items = pools::view(&look.collected(None));
    let cells = |pool: &PoolView| {
        vec![
            pool.name.clone(),
            pool.device.unwrap_or("-").into(),
            pool.code.clone(),
            format!("{}/{}", pool.disks_up, pool.disks),
            if pool.writes { "yes" } else { "NO" }.into(),
            bytes_text(pool.usable_bytes),
            bytes_text(pool.used_bytes),
            pool.classes_text(),
        ]
    };
    let heads = ["POOL", "DEVICE", "CODE", "DISKS", "WRITES", "USABLE", "ON DISKS", "CLASSES"];
    let text = table(&heads, &Vec::from_iter(items.iter().map(cells)));
    Ok(Report::done(PoolList { items, authoritative: look.confirmed }, look.marked(text)))
}

/// Returns the map; fails where the cluster has no pools yet.
async fn map(operator: &Operator) -> Result<ClusterMap, Error> {
    let map = operator.look_confirmed().await?.map;
    require(&map, Feature::Pools)?;
    Ok(map)
}

async fn change(operator: &Operator, change: PoolChange, message: String) -> Result<Report<Changed>, Error> {
    operator.change(ClusterCommand::ChangePools(change).into()).await?;
    Ok(Report::done(Changed { message: message.clone() }, message))
}

/// Makes a pool without disks.
pub(crate) async fn create(operator: &Operator, args: &CreatePool) -> Result<Report<Changed>, Error> {
    let CreatePool { name, code, device, fragment_size, split_size } = args.clone();
    let fragment_bytes_max = fragment_size.unwrap_or(map(operator).await?.fragment_bytes_max);
    if split_size > fragment_bytes_max {
        return Err(Error::new(ErrorCode::Invalid, "--split-size is at most the size of a fragment"));
    }
    let joining = device.map(|class| format!(" New {} disks join it.", class.name())).unwrap_or_default();
    let text = format!(
        "The pool {name} is made, with code {code}.{joining} Next:\n  plinth pool add {name} DISK…\n  \
         plinth layout plan --pool {name} --apply\n  plinth pool map CLASS {name}"
    );
    let striping = Striping { code, fragment_bytes_max, split_bytes: split_size };
    change(operator, PoolChange::Create(PoolRecord { pool: PoolId::DEFAULT, name, device, striping }), text).await
}

/// Moves unused disks into a pool.
pub(crate) async fn add(operator: &Operator, args: &AddToPool) -> Result<Report<Changed>, Error> {
    let map = map(operator).await?;
    let pool = find(&map, Some(&args.pool))?;
    let device = map.pools().get(pool).and_then(|record| record.device);
    let mut disks = Vec::new();
    for name in &args.names {
        let is_meant = |disk: &&DiskRecord| {
            let is_of_node = map.node(disk.node).is_some_and(|node| node.name == *name);
            let fits = disk.state != State::Retired && (device.is_none() || disk.class == device);
            disk.name == *name || disk.disk.to_string() == *name || (is_of_node && fits)
        };
        let before = disks.len();
        disks.extend(map.disks.iter().filter(is_meant).map(|disk| disk.disk));
        if disks.len() == before {
            let text =
                format!("{name} is neither a disk nor a node with disks of the pool's class: see plinth disk list");
            return Err(Error::new(ErrorCode::NotFound, text));
        }
    }
    disks.sort_unstable();
    disks.dedup();
    if disks.len() > ASSIGNED_DISKS_MAX {
        return Err(Error::new(ErrorCode::Invalid, format!("name at most {ASSIGNED_DISKS_MAX} disks at a time")));
    }
    let (name, option) = (&args.pool, map.pools().option(pool));
    let text = format!("The pool {name} has {} more disks. To use them: plinth layout plan{option}", disks.len());
    change(operator, PoolChange::Assign((pool, disks)), text).await
}

/// Removes a pool that was never laid out.
pub(crate) async fn remove(operator: &Operator, name: &str) -> Result<Report<Changed>, Error> {
    find(&map(operator).await?, Some(name))?;
    let text = format!("The pool {name} is removed; its disks are in the default pool");
    change(operator, PoolChange::Remove(name.into()), text).await
}

/// Sets where new objects of a storage class go.
pub(crate) async fn map_class(operator: &Operator, args: &MapClass) -> Result<Report<Changed>, Error> {
    let map = map(operator).await?;
    let pool = find(&map, Some(&args.pool))?;
    require(&map, args.class.feature())?;
    let small = args.small.as_deref().map(|name| find(&map, Some(name))).transpose()?;
    let small = small.map(|pool| SmallObjects { pool, bytes_max: args.small_size });
    let place = |pool| format!("the pool {}, code {}", map.pools().name(pool), map.striping(pool).code);
    let apart = small.map(|it| format!("; those up to {} to {}", bytes_text(it.bytes_max), place(it.pool)));
    let (class, main, apart) = (args.class.name(), place(pool), apart.unwrap_or_default());
    let text = format!("New objects of {class} go to {main}{apart}. Stored ones stay where they are");
    change(operator, PoolChange::Map(ClassRecord { class: args.class, pool, small }), text).await
}

/// Withdraws a storage class.
pub(crate) async fn unmap_class(operator: &Operator, class: StorageClass) -> Result<Report<Changed>, Error> {
    require(&map(operator).await?, class.feature())?;
    let text = match class {
        StorageClass::Standard => "New objects of STANDARD go to the default pool".into(),
        _ => format!("New objects of {} are refused, and transitions to it wait. Stored ones stay", class.name()),
    };
    change(operator, PoolChange::Unmap(class), text).await
}
