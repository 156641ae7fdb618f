"""All that has happened has a place in the order of the timestamps, and that lies between its beginning and its end."""

from tests.property.commit_model.shard import CATALOG, CHILDREN, KEY_SHARE, PARENT, newest
from tests.property.commit_model.transaction import READ_COMMITTED, SERIALIZABLE


def violations(world):
    rows = {key: shard.rows[key] for key, shard in world.where.items()}
    for txn in world.transactions:
        written = [[version.at for version in rows[key] if version.txn is txn] for key in txn.writes]
        at = written[0][0] if written and written[0] else None
        if any(times != ([at] if at else []) for times in written):
            yield "half a commit, or two"
        yield from _of_the_answer(world, txn, at)
        yield from _of_what_it_saw(rows, txn, at)
    for at in {version.at for key in (PARENT, *CHILDREN) for version in rows[key]}:
        if not newest(rows[PARENT], at).exists and any(newest(rows[key], at).exists for key in CHILDREN):
            yield "a child without a parent"
    if any(shard.receipts for shard in world.shards):
        yield "a receipt is left"


def _of_the_answer(world, txn, at):
    if txn.state == "committed" and txn.writes and at != txn.at:
        yield "an acknowledged commit is lost"
    if txn.state not in ("committed", "unknown") and at:
        yield "an aborted transaction is seen"
    if txn.state in ("lost", "aborted", "it is over") and txn.level == READ_COMMITTED and not world.excuse:
        yield "a needless 40001"
    if at and not (txn.began < at and (at <= txn.ended or txn.state == "unknown")):
        yield "a commit out of order"


def _of_what_it_saw(rows, txn, at):
    def writer(key, place):
        return newest([version for version in rows[key] if version.txn is not txn], place).txn

    for key, seen, place, began in txn.seen:
        if place < began:
            yield "a read in the past"
        if writer(key, place) is not seen:
            yield "a wrong version was read"
        if at and (txn.level == SERIALIZABLE or txn.defines) and writer(key, at) is not seen:
            yield "not serializable"
    place = at or (txn.checked if txn.state == "committed" else None)
    for key in {*txn.writes, *(key for key, lock in txn.locks.items() if lock.strength > KEY_SHARE)}:
        if place is not None and writer(key, place) is not txn.found[key].txn:
            yield "a lost update"
    if at and not txn.defines and writer(CATALOG, at) is not txn.definition.txn:
        yield "a write with an old definition"
