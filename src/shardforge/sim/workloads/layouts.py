"""Moves rows between tenants, under a foreign key, while the tables gain and lose their shard keys.

Both tables have `PRIMARY KEY (id)` and a shard key outside it, so only the global index keeps an id unique. No snapshot
may contain a duplicate id or an orphan. The *permanent* projects are moved but never deleted, so a statement that
misses one has lost track of a moving row. Every node sees rows in tenants that they later leave, so its guesses of row
keys are often wrong.

Serializable transactions scan the tasks to keep at most one of them *chosen*, which fails if validation misses a write
in any tenant. Erasures run meanwhile, and must lose no row.
"""

from __future__ import annotations

import asyncio
from functools import partial
from random import Random

from shardforge.sim.clients import LEVELS, Client, rows_of, succeeds
from shardforge.sql.session.session import Session

THINKING_SECONDS = 0.05
PERMANENT = 2
PROJECTS = 5
TASKS = 8
TENANTS = ("1", "2", "3", "4", "NULL")
TABLES = ("projects", "project_tasks")
_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS projects (id int PRIMARY KEY, tenant int, n int DEFAULT 0) WITH (shard_key = 'tenant')",
    "CREATE TABLE IF NOT EXISTS project_tasks"
    " (id int PRIMARY KEY, tenant int, project int REFERENCES projects, chosen bool) WITH (shard_key = 'tenant')",
    "CREATE INDEX IF NOT EXISTS project_tasks_project ON project_tasks (project)",
    f"INSERT INTO projects SELECT g, g + 1 FROM generate_series(0, {PERMANENT - 1}) g ON CONFLICT DO NOTHING",
)
_LAYOUTS = ("SET (shard_key = 'tenant')", "SET (shard_key = 'tenant, id')", "RESET (shard_key)")
_LOCKING = ("", "", "FOR UPDATE", "FOR KEY SHARE")
# The searches add 0 to each id, so that the planner neither reads the global index nor relies on its uniqueness.
_SEARCHES = {
    **{f"id {{}} is in {name} twice": f"SELECT id + 0 FROM {name} GROUP BY 1 HAVING count(*) > 1" for name in TABLES},
    "task {} has no project": "SELECT id FROM project_tasks WHERE project NOT IN (SELECT id + 0 FROM projects)",
    "{} tasks are chosen": "SELECT count(*) FROM project_tasks WHERE chosen HAVING count(*) > 1",
    "a join missed the project of task {}": "SELECT t.id FROM project_tasks t LEFT JOIN projects p ON p.id = t.project"
    " WHERE t.tenant = 1 AND p.n IS NULL",
    "project {} is missing from the global index": "SELECT id FROM projects p"
    " WHERE (SELECT count(*) FROM projects WHERE id = p.id) = 0",
}


class Layouts:
    """The first client changes the layouts, and the others write and search for violations."""

    def __init__(self) -> None:
        self.wrong: list[str] = []

    async def prepare(self, session: Session) -> None:
        """Create the tables and the permanent projects."""
        for statement in _SCHEMA:
            await session.execute(statement)

    async def step(self, client: Client) -> None:
        """Change a layout, run a transaction, or search for violations."""
        random = client.random
        if client.number == 0:
            change = f"ALTER TABLE {random.choice(TABLES)} {random.choices(_LAYOUTS, (3, 1, 1))[0]}"
            await client.attempt(lambda session: rows_of(session, change))
            if random.random() < 0.2:
                await client.attempt(lambda session: rows_of(session, f"VACUUM FULL {random.choice(TABLES)}"))
            await asyncio.sleep(random.uniform(0, 1))
        elif random.random() < 0.2:
            await client.attempt(self.judge)
        elif random.random() < 0.25:
            await client.attempt(partial(_choose, random))
        else:
            await client.attempt(partial(self._transaction, random))

    async def _transaction(self, random: Random, session: Session) -> None:
        is_block = random.random() < 0.7
        if is_block:
            await session.execute(f"BEGIN ISOLATION LEVEL {random.choice(LEVELS)}")
        for _ in range(random.randint(1, 2)):
            if random.random() < 0.4:
                await self._use_permanent(random, session)
            elif not await _write(random, session):
                break
            await asyncio.sleep(random.uniform(0, THINKING_SECONDS))
        if is_block:
            await session.execute("COMMIT")

    async def _use_permanent(self, random: Random, session: Session) -> None:
        """Run a statement that must find a permanent project. No constraint may reject it."""
        project, tenant, task = random.randrange(PERMANENT), random.choice(TENANTS), random.randrange(TASKS)
        statement = random.choice(
            (
                f"UPDATE projects SET tenant = {tenant} WHERE id = {project} RETURNING id",
                f"UPDATE projects SET n = n + 1 WHERE id = {project} RETURNING id",
                f"UPDATE projects SET n = n + 1 WHERE id = {project} AND n >= 0 RETURNING id",
                f"SELECT id + 0 * n FROM projects WHERE id = {project} {random.choice(_LOCKING)}",
                f"INSERT INTO projects VALUES ({project}, {tenant}) ON CONFLICT (id)"
                " DO UPDATE SET tenant = excluded.tenant RETURNING id",
                f"INSERT INTO project_tasks VALUES ({task}, {tenant}, {project}) ON CONFLICT (id)"
                " DO UPDATE SET tenant = excluded.tenant, project = excluded.project RETURNING project",
            )
        )
        if await rows_of(session, statement) != [(project,)]:
            self.wrong.append(f"a permanent project was missed by {statement}")

    async def judge(self, session: Session) -> list[str]:
        """Return the anomalies that clients saw, and those in the current state."""
        for message, query in _SEARCHES.items():
            self.wrong += [message.format(*row) for row in await rows_of(session, query)]
        return self.wrong


async def _choose(random: Random, session: Session) -> None:
    """Choose a task if none is chosen, and otherwise undo the choice."""
    await session.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
    tasks = await rows_of(session, "SELECT id, chosen FROM project_tasks ORDER BY id")
    await asyncio.sleep(random.uniform(0, 6 * THINKING_SECONDS))
    if tasks:
        task, is_chosen = random.choice([row for row in tasks if row[1]] or tasks)
        await session.execute(f"UPDATE project_tasks SET chosen = {not is_chosen} WHERE id = {task}")
    await session.execute("COMMIT")


async def _write(random: Random, session: Session) -> bool:
    """Run a statement that a constraint may reject. Returns False if one does."""
    project, task = random.randrange(PERMANENT, PROJECTS), random.randrange(TASKS)
    tenant, other = random.choices(TENANTS, k=2)
    statements = (
        f"INSERT INTO projects VALUES ({project}, {tenant})",
        f"UPDATE projects SET tenant = {tenant} WHERE id = {project}",
        f"UPDATE projects SET tenant = {tenant}, n = n + 1 WHERE tenant = {other} AND id = {project}",
        f"DELETE FROM projects WHERE id = {project}",
        f"INSERT INTO project_tasks VALUES ({task}, {tenant}, {project})",
        f"UPDATE project_tasks SET tenant = {tenant} WHERE project = {project}",
        f"DELETE FROM project_tasks WHERE id = {task} OR project = {project}",
    )
    return await succeeds(session, random.choice(statements), "23503", "23505")
