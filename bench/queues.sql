-- Three designs of a job queue. For each: its tables, the jobs that lie there before, and the statements of one job's life.
-- The last but one of these claims a job, and its id is `:claimed` for the last.

-- Functions and triggers do the work, and jobs with the same mutex run one after another. procrastinate has this design.

-- name: functions: tables
CREATE TYPE task_state AS ENUM ('waiting', 'running', 'done');
CREATE TABLE task (
    id bigserial PRIMARY KEY, lane varchar(100) NOT NULL, rank int NOT NULL DEFAULT 0, mutex text, arguments jsonb NOT NULL,
    state task_state NOT NULL DEFAULT 'waiting', not_before timestamptz, tries int NOT NULL DEFAULT 0);
CREATE TABLE task_change (id bigserial PRIMARY KEY, task_id bigint NOT NULL REFERENCES task, state task_state, at timestamptz DEFAULT now());
CREATE INDEX ON task_change (task_id);
CREATE INDEX ON task (lane);
CREATE INDEX ON task (rank DESC, id) WHERE state = 'waiting';
CREATE INDEX ON task (id, mutex) WHERE state IN ('waiting', 'running');
CREATE UNIQUE INDEX ON task (mutex) WHERE state = 'running';
CREATE FUNCTION record_change() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO task_change (task_id, state) VALUES (NEW.id, NEW.state); RETURN NEW; END $$;
CREATE FUNCTION wake_workers() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM pg_notify('lane_' || NEW.lane, json_build_object('task', NEW.id)::text); RETURN NEW; END $$;
CREATE FUNCTION claim_task(lanes varchar[]) RETURNS task LANGUAGE plpgsql AS $$ DECLARE claimed task; BEGIN
    WITH first AS (
        SELECT t.* FROM task t
        WHERE t.state = 'waiting' AND (lanes IS NULL OR t.lane = ANY (lanes)) AND (t.not_before IS NULL OR t.not_before <= now())
            AND NOT EXISTS (
                SELECT FROM task rival WHERE t.mutex IS NOT NULL AND rival.mutex = t.mutex
                    AND (rival.state = 'running' OR rival.state = 'waiting' AND (rival.rank, t.id) > (t.rank, rival.id)))
        ORDER BY t.rank DESC, t.id LIMIT 1 FOR UPDATE OF t SKIP LOCKED)
    UPDATE task SET state = 'running' FROM first WHERE task.id = first.id RETURNING task.* INTO claimed; RETURN claimed; END $$;
CREATE FUNCTION finish_task(task_id bigint) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
    UPDATE task SET state = 'done', tries = tries + 1 WHERE id = task_id AND state IN ('waiting', 'running'); IF NOT FOUND THEN
    RAISE 'task % is not open', task_id; END IF; END $$;

-- name: functions: others
INSERT INTO task (lane, arguments, state)
SELECT 'mail', jsonb_build_object('to', n), CASE WHEN n > :finished THEN 'waiting' ELSE 'done' END::task_state FROM generate_series(1, :others::int) n;
CREATE TRIGGER record_change AFTER INSERT OR UPDATE OF state ON task FOR EACH ROW EXECUTE FUNCTION record_change();
CREATE TRIGGER wake_workers AFTER INSERT ON task FOR EACH ROW WHEN (NEW.state = 'waiting') EXECUTE FUNCTION wake_workers();

-- name: functions: job
INSERT INTO task (lane, arguments) VALUES ('mail', :payload::jsonb) RETURNING id;
SELECT id, lane, arguments, tries FROM claim_task(:queues::varchar[]);
SELECT finish_task(:claimed);

-- Each queue is a partition, and the key is the queue's name with a uuid. No index has the order of claims. pg-boss has this design.

-- name: partitions: tables
CREATE TYPE work_state AS ENUM ('new', 'again', 'active', 'complete');
CREATE TABLE channel (name text PRIMARY KEY, tries int NOT NULL);
INSERT INTO channel VALUES ('mail', 3), ('images', 1);
CREATE TABLE work (
    channel text REFERENCES channel DEFERRABLE INITIALLY DEFERRED, id uuid, rank int NOT NULL DEFAULT 0, input jsonb, output jsonb,
    state work_state NOT NULL DEFAULT 'new', tries_left int NOT NULL, only_key text, due timestamptz NOT NULL DEFAULT now(),
    added timestamptz NOT NULL DEFAULT now(), begun timestamptz, ended timestamptz, PRIMARY KEY (channel, id)) PARTITION BY LIST (channel);
CREATE TABLE work_mail PARTITION OF work FOR VALUES IN ('mail');
CREATE TABLE work_images PARTITION OF work FOR VALUES IN ('images');
CREATE INDEX ON work (channel, due) INCLUDE (rank, added, id) WHERE state < 'active';
CREATE UNIQUE INDEX ON work (channel, only_key) WHERE state <= 'active' AND only_key IS NOT NULL;

-- name: partitions: others
INSERT INTO work (channel, id, input, state, tries_left)
SELECT 'mail', md5(n::text)::uuid, jsonb_build_object('to', n), CASE WHEN n > :finished THEN 'new' ELSE 'complete' END::work_state, 3
FROM generate_series(1, :others::int) n;

-- name: partitions: job
INSERT INTO work (channel, id, input, tries_left)
SELECT given.channel, given.id, given.input, channel.tries
FROM (SELECT :queue::text AS channel, md5(:payload)::uuid AS id, :payload::jsonb AS input) given JOIN channel ON channel.name = given.channel
ON CONFLICT DO NOTHING RETURNING id;
WITH chosen AS (
    SELECT id FROM work WHERE channel = :queue AND state < 'active' AND due < now() ORDER BY rank DESC, added, id LIMIT :batch FOR UPDATE SKIP LOCKED)
UPDATE work w SET state = 'active', begun = now(), tries_left = tries_left - 1 FROM chosen WHERE channel = :queue AND w.id = chosen.id
RETURNING w.id, w.input;
WITH ended AS (
    UPDATE work SET state = 'complete', ended = now(), output = '{}'
    WHERE channel = :queue AND id IN (SELECT unnest(ARRAY[:claimed::uuid])) AND state = 'active' RETURNING *)
SELECT count(*) FROM ended;

-- A finished job moves to a log. Each kind of job is claimed through LATERAL, beside those of dead workers. pgqueuer has this design.

-- name: log: tables
CREATE TYPE item_state AS ENUM ('ready', 'taken', 'good');
CREATE TABLE item (
    id bigserial PRIMARY KEY, kind text NOT NULL, rank int NOT NULL DEFAULT 0, state item_state NOT NULL DEFAULT 'ready', worker int,
    alive timestamptz NOT NULL DEFAULT now(), due timestamptz NOT NULL DEFAULT now(), payload text);
CREATE INDEX ON item (kind, due) WHERE state = 'ready';
CREATE INDEX ON item (kind, rank DESC, id) WHERE state = 'ready';
CREATE INDEX ON item (alive) WHERE state = 'taken';
CREATE INDEX ON item (worker) WHERE worker IS NOT NULL;
CREATE TABLE item_log (id bigserial PRIMARY KEY, item_id bigint NOT NULL, kind text NOT NULL, state item_state NOT NULL, at timestamptz DEFAULT now());
CREATE INDEX ON item_log (item_id, at DESC);
CREATE FUNCTION announce() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM pg_notify('items', json_build_object('operation', lower(TG_OP), 'at', now())::text); RETURN NULL; END $$;
CREATE TRIGGER announce AFTER INSERT OR UPDATE OR DELETE ON item EXECUTE FUNCTION announce();

-- name: log: others
INSERT INTO item_log (item_id, kind, state) SELECT -n, 'mail', 'good' FROM generate_series(1, :finished::int) n;
INSERT INTO item (kind, payload) SELECT 'mail', n::text FROM generate_series(:finished::int + 1, :others::int) n;

-- name: log: job
WITH added AS (INSERT INTO item (kind, payload) SELECT unnest(:queues::text[]), unnest(ARRAY[:payload::text]) RETURNING id, kind, state)
INSERT INTO item_log (item_id, kind, state) SELECT * FROM added RETURNING item_id;
WITH fresh AS (
    SELECT head.* FROM unnest(:queues::text[]) kinds (kind) CROSS JOIN LATERAL (
        SELECT id, rank FROM item WHERE item.kind = kinds.kind AND state = 'ready' AND due < now()
        ORDER BY rank DESC, id LIMIT :batch FOR UPDATE SKIP LOCKED) head),
abandoned AS (
    SELECT id, rank FROM item WHERE state = 'taken' AND kind = ANY (:queues::text[]) AND alive < now() - interval '30 s'
    ORDER BY rank DESC, id LIMIT :batch FOR UPDATE SKIP LOCKED),
taken AS (
    UPDATE item SET state = 'taken', worker = 1, alive = now()
    WHERE id IN (SELECT id FROM (TABLE fresh UNION ALL TABLE abandoned) either ORDER BY rank DESC, id LIMIT :batch) RETURNING *),
logged AS (INSERT INTO item_log (item_id, kind, state) SELECT id, kind, state FROM taken)
SELECT id, payload FROM taken ORDER BY rank DESC, id;
WITH results AS (SELECT unnest(ARRAY[:claimed::bigint]) AS id, unnest('{good}'::item_state[]) AS state),
gone AS (DELETE FROM item WHERE id = ANY (SELECT id FROM results) RETURNING id, kind)
INSERT INTO item_log (item_id, kind, state) SELECT id, kind, state FROM results JOIN gone USING (id);
