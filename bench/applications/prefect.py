"""Prefect's server, a workflow orchestrator on SQLAlchemy and asyncpg."""

from __future__ import annotations

import datetime
from contextlib import AbstractContextManager

from bench.applications.answers import Answer, masked
from bench.applications.base import WORDS, Application

DURATIONS = {
    "duration",
    "lateness",
    "estimated_run_time",
    "estimated_start_time_delta",
    "total_run_time",
    "sum_estimated_lateness",
    "sum_estimated_run_time",
}


class Prefect(Application):
    """Ten deployments and 25 past runs. A round reports three more runs, and reads the dashboard."""

    pins = ("prefect==3.9.9", "asyncpg==0.32.0", "sqlalchemy==2.1.10", "alembic==1.20.1")
    rounds = 4
    prefix = "/api"

    def configure(self, database_port: int) -> None:
        off = (
            "SERVER_ANALYTICS_ENABLED",
            "CLOUD_ENABLE_ORCHESTRATION_TELEMETRY",
            "TELEMETRY_ENABLE_RESOURCE_METRICS",
            "SERVER_UI_ENABLED",
        )
        self.environment = {f"PREFECT_{name}": "false" for name in off} | {
            "PREFECT_HOME": str(self.home),
            "PREFECT_API_URL": f"http://127.0.0.1:{self.port}/api",
            "PREFECT_SERVER_DATABASE_CONNECTION_URL": f"postgresql+asyncpg://shardforge@127.0.0.1:{database_port}/app",
        }

    def migrate(self) -> None:
        self.run("prefect", "server", "database", "upgrade", "-y")

    def serve(self) -> AbstractContextManager[None]:
        return self.serving("/health", "prefect", "server", "start", "--host", "127.0.0.1", "--port", str(self.port))

    def now(self, days: float = 0) -> str:
        """The time so many days from now."""
        return (datetime.datetime.now(datetime.UTC) + datetime.timedelta(days)).isoformat()

    def flow_run(self, tasks: int) -> str:
        """Report a whole run of a flow as a worker would, and return its id."""
        flow, pending, inputs = self.ask("/flows/", {"name": self.words(1)})["id"], {"type": "PENDING"}, []
        run = self.ask(
            "/flow_runs/",
            {"flow_id": flow, "name": self.words(2), "tags": self.random.sample(WORDS, 2), "state": pending},
        )["id"]
        self.ask(f"/flow_runs/{run}/set_state", {"state": {"type": "RUNNING"}})
        for n in range(tasks):
            task = self.ask(
                "/task_runs/",
                {
                    "flow_run_id": run,
                    "task_key": f"t{n}",
                    "dynamic_key": "0",
                    "task_inputs": {"x": inputs},
                    "state": pending,
                },
            )["id"]
            inputs = [{"input_type": "task_run", "id": task}]
            for state in ("RUNNING", "COMPLETED"):
                self.ask(f"/task_runs/{task}/set_state", {"state": {"type": state}})
        self.ask(
            "/logs/",
            [
                {"name": "log", "level": 20, "message": self.words(9), "timestamp": self.now(), "flow_run_id": run}
                for _ in range(20)
            ],
        )
        related = [{"prefect.resource.id": f"prefect.flow-run.{run}", "prefect.resource.role": "flow-run"}]
        self.ask(
            "/events",
            [
                {
                    "id": self.key(),
                    "occurred": self.now(),
                    "event": "yard.step",
                    "resource": {"prefect.resource.id": f"yard.{n}"},
                    "related": related,
                }
                for n in range(10)
            ],
        )
        self.ask(f"/flow_runs/{run}/set_state", {"state": {"type": self.random.choice(["COMPLETED"] * 4 + ["FAILED"])}})
        return run

    def fill(self) -> None:
        self.ask("/work_pools/", {"name": "pool", "type": "process"})
        self.ask("/v2/concurrency_limits/", {"name": "slots", "limit": 100})
        for name in WORDS[:10]:
            self.ask(
                "/deployments/",
                {
                    "name": name,
                    "flow_id": self.ask("/flows/", {"name": name})["id"],
                    "work_pool_name": "pool",
                    "schedules": [{"schedule": {"interval": 3600}}],
                },
            )
        for _ in range(25):
            self.flow_run(1)

    def round(self, n: int) -> None:
        for _ in range(3):
            run = self.flow_run(3)
            self.ask("/v2/concurrency_limits/increment", {"names": ["slots"], "slots": 1})
            self.ask("/v2/concurrency_limits/decrement", {"names": ["slots"], "slots": 1, "occupancy_seconds": 1})
            self.ask("/work_pools/pool/get_scheduled_flow_runs", {"scheduled_before": self.now(0.1), "limit": 10})
        self.dashboard(run)

    def dashboard(self, run: str) -> None:
        """Ask what the dashboard and the page of a run ask."""
        since, till, ended = self.now(-1), self.now(1), {"state": {"type": {"any_": ["COMPLETED", "FAILED"]}}}
        span = {"history_start": since, "history_end": till, "history_interval_seconds": 7200}
        events = {"occurred": {"since": since, "until": till}, "event": {"prefix": ["yard."]}}
        for path, body in (
            ("/flows/filter", {"sort": "NAME_ASC", "limit": 10}),
            ("/deployments/paginate", {"sort": "NAME_ASC", "limit": 10}),
            ("/flow_runs/filter", {"sort": "START_TIME_DESC", "limit": 50, "flow_runs": ended}),
            ("/flow_runs/filter", {"flow_runs": {"tags": {"all_": ["amber"]}, **ended}}),
            ("/flow_runs/filter", {"flow_runs": {"name": {"like_": "ridge"}, **ended}}),
            ("/flow_runs/count", {"flow_runs": ended}),
            ("/flow_runs/history", {**span, "flow_runs": ended}),
            ("/task_runs/history", span),
            ("/flow_runs/lateness", {"flow_runs": ended}),
            ("/ui/flow_runs/history", {"limit": 100, "flow_runs": ended}),
            ("/ui/flow_runs/count-task-runs", {"flow_run_ids": [run]}),
            ("/ui/task_runs/count", {}),
            ("/ui/task_runs/dashboard/counts", {"task_runs": {"start_time": {"after_": since, "before_": till}}}),
            (f"/flow_runs/{run}/graph-v2", None),
            ("/logs/filter", {"logs": {"flow_run_id": {"any_": [run]}}}),
            ("/task_runs/filter", {"flow_runs": {"id": {"any_": [run]}}}),
            ("/events/filter", {"filter": events, "limit": 20}),
            ("/events/filter", {"filter": {**events, "any_resource": {"id": [f"prefect.flow-run.{run}"]}}}),
            ("/events/count-by/time", {"filter": events, "time_unit": "hour"}),
            ("/events/count-by/resource", {"filter": events}),
            ("/block_types/filter", {}),
            ("/block_schemas/filter", {"limit": 10}),
        ):
            self.ask(path, body)

    def lists(self) -> None:
        for kind in ("flows", "deployments"):
            for order in ("NAME_ASC", "NAME_DESC"):
                self.ask(f"/{kind}/filter", {"sort": order})
        self.ask("/block_types/filter", {})

    @staticmethod
    def comparable(answer: Answer) -> Answer:
        path, body = answer.url.partition("/api")[2], masked(answer.body, DURATIONS)
        if path.endswith(("/task_runs/", "/task_runs/filter", "/get_scheduled_flow_runs", "/graph-v2")):
            body = masked(body, {"name", "label"})  # the server gives these runs random names
        match path:
            case "/flow_runs/filter" | "/task_runs/filter":  # the default order is that of the random ids
                if body == sorted(body, key=lambda run: run["id"], reverse=True):
                    body.sort(key=lambda run: run["created"], reverse=True)
            case "/flow_runs/history" | "/task_runs/history":  # the query has GROUP BY, but no ORDER BY
                for interval in body:
                    interval["states"].sort(key=lambda state: state["state_name"])
            case "/ui/task_runs/dashboard/counts":  # the clock decides which bucket a run falls into
                body = {state: sum(bucket[state] for bucket in body) for state in ("completed", "failed")}
            case "/events/count-by/resource":  # a timer writes the events, so the latest ones may be missing
                body = sorted(resource["value"] for resource in body)
            case "/events/filter" | "/events/count-by/time" | "/flow_runs/lateness":  # all of it depends on timing
                body = type(body).__name__
        return answer._replace(body=body)
