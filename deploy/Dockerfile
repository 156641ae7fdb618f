# Build from the root of the repository: docker build -f deploy/Dockerfile -t shardforge .
FROM python:3.14-slim AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends gcc libc6-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY requirements-run.lock ./
RUN python3 -m venv /opt/shardforge \
    && /opt/shardforge/bin/pip install --no-cache-dir --require-hashes -r requirements-run.lock
COPY pyproject.toml build_backend.py hatch_build.py README.md LICENSE NOTICE ./
COPY src src
# This variable makes a compilation error fail the build, instead of falling back to the slower plain build.
RUN HATCH_BUILD_HOOK_ENABLE_CUSTOM=true /opt/shardforge/bin/pip install --no-cache-dir --no-deps --no-build-isolation .

FROM python:3.14-slim
RUN useradd --uid 10001 --home-dir /var/lib/shardforge --create-home shardforge
COPY --from=build /opt/shardforge /opt/shardforge
ENV PATH=/opt/shardforge/bin:$PATH \
    SHARDFORGE_CLUSTER_BIND_ADDRESS=0.0.0.0:5432 \
    SHARDFORGE_CLUSTER_DATA_DIRECTORY=/var/lib/shardforge/data \
    SHARDFORGE_MONITORING_METRICS_PORT=8432
USER 10001
VOLUME /var/lib/shardforge
EXPOSE 5432 8432
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s \
    CMD ["python3", "-c", "import urllib.request as r; r.build_opener(r.ProxyHandler({})).open('http://127.0.0.1:8432/readyz')"]
ENTRYPOINT ["shardforge"]
CMD ["start"]
