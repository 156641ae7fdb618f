"""Dagster's web server, an orchestrator of data assets on SQLAlchemy and psycopg2."""

from __future__ import annotations

import json
from contextlib import AbstractContextManager
from typing import Any

from bench.applications.answers import Answer, masked
from bench.applications.base import WORDS, Application

TIMES = {"timestamp", "creationTime", "startTime", "endTime"}
DEFINITIONS = """
from concurrent.futures import ThreadPoolExecutor
import dagster as dg
regions, eager = dg.DynamicPartitionsDefinition(name="regions"), dg.AutomationCondition.eager()
@dg.asset(partitions_def=regions)
def orders(context):
    context.log.info(context.partition_key)
    return dg.MaterializeResult(metadata={"rows": len(context.partition_key)})
@dg.asset(partitions_def=regions, deps=[orders], automation_condition=eager)
def invoices(context) -> None:
    if context.partition_key == "cedar":
        raise dg.Failure("no invoices")
@dg.asset(deps=[invoices], automation_condition=eager, check_specs=[dg.AssetCheckSpec("sound", asset="report")])
def report():
    return dg.MaterializeResult(check_results=[dg.AssetCheckResult(passed=True)])
assets = [orders, invoices, report]
@dg.op(out={})
def poll(context):
    instance, status = context.instance, dg.DagsterRunStatus
    with ThreadPoolExecutor() as threads:  # the evaluation starts an event loop, and this thread has one
        evaluated = threads.submit(dg.evaluate_automation_conditions, assets, instance).result()
    counts = [
        evaluated.total_requested,
        len(instance.get_runs(dg.RunsFilter(statuses=[status.QUEUED]), limit=100, ascending=True)),
        len(instance.get_run_records(dg.RunsFilter(statuses=[status.STARTING, status.STARTED, status.CANCELING]))),
        len(instance.fetch_run_status_changes(dg.DagsterEventType.RUN_FAILURE, limit=100).records),
        len(instance.fetch_materializations(orders.key, limit=100).records),
        len(instance.all_instigator_state()),
        len(instance.get_backfills()),
    ]
    context.log.info(str(counts))
@dg.job
def daemon():
    poll()
jobs = [dg.define_asset_job("load", [orders, invoices]), dg.define_asset_job("publish", [report]), daemon]
schedules = [dg.ScheduleDefinition(job=daemon, cron_schedule="0 0 * * *")]
defs = dg.Definitions(assets=assets, jobs=jobs, schedules=schedules, executor=dg.in_process_executor)
"""
"""The job `daemon` reads what the daemon's loops read. The daemon itself would do more work on the slower side."""
REPOSITORY = 'repositoryLocationName: "yard.py", repositoryName: "__repository__"'
RUN = "id jobName status creationTime startTime endTime"
PAGES = (
    "runsFeedOrError(limit: 30, view: ROOTS) { ... on RunsFeedConnection { hasMore results { id runStatus } } }",
    "runsFeedCountOrError(view: RUNS, filter: {statuses: [QUEUED, STARTED]}) { ... on RunsFeedCount { count } }",
    "runsOrError(limit: 25, filter: {statuses: [FAILURE]}) { ... on Runs { count results { @RUN } } }",
    'runsOrError(filter: {tags: [{key: "team", value: "amber"}]}) { ... on Runs { count results { @RUN } } }',
    "runTagKeysOrError { ... on RunTagKeys { keys } }",
    'runTagsOrError(tagKeys: ["team"]) { ... on RunTags { tags { key values } } }',
    "assetsOrError { ... on AssetConnection { nodes { key { path } } } }",
    """assetNodes { assetKey { path } staleStatus assetObservations(limit: 1) { runId }
        assetMaterializations(limit: 1) { runId partition timestamp }
        partitionStats { numMaterialized numMaterializing numPartitions numFailed }
        assetChecksOrError { ... on AssetChecks { checks { name executionForLatestMaterialization { status } } } } }""",
    """assetsLatestInfo(assetKeys: [{path: ["invoices"]}]) { inProgressRunIds unstartedRunIds latestRun { @RUN } }""",
    """assetNodeOrError(assetKey: {path: ["orders"]}) { ... on AssetNode { partitionKeys
        latestMaterializationByPartition { runId partition }
        assetMaterializations(limit: 100) { partition runOrError { ... on Run { @RUN } } } } }""",
    'assetCheckExecutions(assetKey: {path: ["report"]}, checkName: "sound", limit: 10) { runId status }',
    """repositoriesOrError { ... on RepositoryConnection { nodes { jobs { name runs(limit: 5) { @RUN } }
        schedules { name scheduleState { status runsCount ticks(limit: 1) { status } } }
        partitionSets { name partitionStatusesOrError {
            ... on PartitionStatuses { results { partitionName runId runStatus } } } } } } }""",
    "instance { daemonHealth { allDaemonStatuses { healthy } } concurrencyLimits { concurrencyKey } }",
    "partitionBackfillsOrError(limit: 10) { ... on PartitionBackfills { results { id } } }",
)
RUN_PAGE = """... on Run { @RUN assetMaterializations { partition } stepStats { stepKey status startTime endTime }
    stats { ... on RunStatsSnapshot { stepsSucceeded stepsFailed materializations } }
    eventConnection { events { __typename ... on LogMessageEvent { message } } } }"""


class Dagster(Application):
    """Three assets and eight past runs. A round executes four more runs, and reads the pages of runs and assets.

    The runs execute inside the web server, so they use the connections that it keeps.
    """

    pins = (
        "dagster==1.13.27",
        "dagster-postgres==0.29.27",
        "dagster-webserver==1.13.27",
        "psycopg2-binary==2.9.13",
        "sqlalchemy==2.1.10",
        "alembic==1.20.1",
    )
    rounds = 4

    def configure(self, database_port: int) -> None:
        self.environment = {"DAGSTER_HOME": str(self.home), "DAGSTER_DISABLE_TELEMETRY": "1"}
        url = f"postgresql+psycopg2://shardforge@127.0.0.1:{database_port}/app"
        classes = {
            "run_coordinator": ("run_coordinator", "DefaultRunCoordinator"),
            "run_launcher": ("launcher.sync_in_memory_run_launcher", "SyncInMemoryRunLauncher"),
            "compute_logs": ("storage.noop_compute_log_manager", "NoOpComputeLogManager"),
        }
        settings = {
            "telemetry": {"enabled": False},
            "storage": {"postgres": {"postgres_url": url}},
            **{part: {"module": f"dagster._core.{module}", "class": name} for part, (module, name) in classes.items()},
        }
        (self.home / "dagster.yaml").write_text(json.dumps(settings), encoding="utf-8")
        (self.home / "yard.py").write_text(DEFINITIONS, encoding="utf-8")

    def migrate(self) -> None:
        self.run("dagster", "instance", "migrate")

    def serve(self) -> AbstractContextManager[None]:
        address = ("--host", "127.0.0.1", "--port", str(self.port))
        return self.serving("/server_info", "dagster-webserver", "--python-file", "yard.py", *address)

    def graphql(self, field: str, operation: str = "query") -> Any:
        """The value of one field. Dagster reports a failure as a value of another type, which is empty here."""
        answer = self.ask("/graphql", {"query": f"{operation} {{ found: {field.replace('@RUN', RUN)} }}"})
        if "errors" in answer or not answer["data"]["found"]:
            raise RuntimeError(f"{field}: {answer}")
        return answer["data"]["found"]

    def launch(self, job: str, tags: str = "", status: str = "SUCCESS") -> None:
        """Execute a run, which must end with this status, and read its page."""
        tags += f'{{key: "team", value: "{self.random.choice(WORDS[:3])}"}}'
        parameters = f'selector: {{{REPOSITORY}, jobName: "{job}"}}, executionMetadata: {{tags: [{tags}]}}'
        launch = f"launchRun(executionParams: {{{parameters}}}) {{ ... on LaunchRunSuccess {{ run {{ id }} }} }}"
        run = self.graphql(f'runOrError(runId: "{self.graphql(launch, "mutation")["run"]["id"]}") {{ {RUN_PAGE} }}')
        if run["status"] != status:
            raise RuntimeError(f"{job}: {run['status']} {self._log.read_text()[-3000:]}")

    def load(self, region: str) -> None:
        """Add a partition, and materialize it."""
        partition = f'repositorySelector: {{{REPOSITORY}}}, partitionsDefName: "regions", partitionKey: "{region}"'
        self.graphql(f"addDynamicPartition({partition}) {{ __typename }}", "mutation")
        status = "FAILURE" if region == "cedar" else "SUCCESS"
        self.launch("load", f'{{key: "dagster/partition", value: "{region}"}}', status)

    def fill(self) -> None:
        schedule = f'{REPOSITORY}, scheduleName: "daemon_schedule"'
        self.graphql(f"startSchedule(scheduleSelector: {{{schedule}}}) {{ __typename }}", "mutation")
        for region in WORDS[:8]:
            self.load(region)

    def round(self, n: int) -> None:
        for side in ("east", "west"):
            self.load(f"{side}-{n}")
        self.launch("publish")
        self.launch("daemon")
        self.lists()

    def lists(self) -> None:
        for page in PAGES:
            self.graphql(page)

    @staticmethod
    def comparable(answer: Answer) -> Answer:
        return answer._replace(body=masked(answer.body, TIMES))
