"""Gives an archive a second backup agent, to which the first one hands half of a bucket and the shards after it over."""

from archives import ArchivedCluster, Json
from backups import Domain

# By the name of each agent, its folder in the archive.
FOLDERS = {"vault": "backup", "vault-2": "backup-2"}
# The key at which `spread.add_shards` has cut its bucket.
BORDER = ("tables", "m")


def hand_over(cluster: ArchivedCluster, first: Domain) -> Domain:
    """Returns the new agent. The first one's repository then has backups of the whole cluster, and one of its range."""
    [group] = [it["group"] for it in cluster.command("shard", "list")["items"] if (it["first_bucket_name"], it["first_key"]) == BORDER]
    kept, given = f"..g{group}", f"g{group}.."
    cluster.command("backup", "grant", "vault", "--shards", kept)
    second = Domain(cluster, cluster.folder / FOLDERS["vault-2"], grant=["--shards", given], name="vault-2")
    assert [it["handing_over"] for it in cluster.command("status")["backups"]] == [[given], []]
    assert [agent.create()["shards"] for agent in (second, first, first)] == [given, None, kept]
    return second


def ranges(cluster: ArchivedCluster) -> Json:
    """Returns each agent's range. Fails during a handover, and if a shard has no backup."""
    status = cluster.command("status")
    assert status["backup_coverage"]["complete"] and not any(it["handing_over"] for it in status["backups"]), status["backups"]
    return {it["name"]: it["shards"] for it in status["backups"]}


def backups_of(domain: Domain) -> list[Json]:
    """A backup of the whole cluster has no range."""
    return [{name: it.get(name) for name in ["id", "shards", "root"]} for it in domain.run("list")["items"]]


def describe(cluster: ArchivedCluster, domains: list[Domain]) -> Json:
    """Returns the ranges, the latest time that a joint restore can have, and the backups in each repository."""
    backups = [backups_of(domain) for domain in domains]
    return {"ranges": ranges(cluster), "latest": cluster.command("status")["backup_coverage"]["restorable_to"], "backups": backups}
