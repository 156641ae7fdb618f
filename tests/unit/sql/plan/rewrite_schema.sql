CREATE TABLE a (id int PRIMARY KEY, x int, y int, n numeric, t text, tags int[], doc jsonb);
INSERT INTO a SELECT g, nullif(g % 7, 3), nullif(g % 5, 0), round(g % 4, g % 3), (ARRAY['p', 'P', 'q', NULL])[g % 4 + 1],
    (ARRAY[g % 3, g % 5, 1])[:g % 4], jsonb_build_object('k', g % 3) FROM generate_series(1, 60) g;
CREATE INDEX ON a (x, y); CREATE INDEX ON a (n); CREATE INDEX ON a (lower(t));
CREATE TABLE b (id int PRIMARY KEY, x int, y int, n numeric);
INSERT INTO b SELECT g, nullif(g * 3 % 11, 4), nullif(g % 6, 1), round(g % 9, g % 2) FROM generate_series(1, 40) g;
CREATE INDEX ON b (x);
CREATE TABLE c (id int, x int, y bigint);
INSERT INTO c SELECT g % 13, nullif(g % 4, 2), nullif(g * 5 % 9, 0) FROM generate_series(1, 17) g;
CREATE TABLE nothing (id int, x int, y int);
CREATE TABLE pair (x int, y int, t text, PRIMARY KEY (x, y));
INSERT INTO pair SELECT g / 3, g % 3, 't' || g % 2 FROM generate_series(1, 12) g;
CREATE TABLE late (id int PRIMARY KEY DEFERRABLE INITIALLY DEFERRED, t text);
CREATE TABLE parent (id int PRIMARY KEY, t text); CREATE TABLE child () INHERITS (parent);
INSERT INTO parent VALUES (1, 'parent'); INSERT INTO child VALUES (1, 'child');
CREATE SEQUENCE calls;
CREATE FUNCTION shown(int) RETURNS bool LANGUAGE plpgsql COST 1000 STABLE AS 'BEGIN RETURN $1 <> 0; END';
CREATE FUNCTION leak(int) RETURNS bool LANGUAGE plpgsql COST 0.001 STABLE AS 'BEGIN RETURN 7 / $1 > 0; END';
CREATE VIEW guarded WITH (security_barrier) AS SELECT id, x, y FROM a WHERE shown(x);
CREATE VIEW guarded_sets WITH (security_barrier) AS SELECT x, 6 / x AS part, unnest(tags) AS tag FROM a WHERE shown(x);
CREATE VIEW guarded_firsts WITH (security_barrier) AS
    SELECT DISTINCT ON (6 / x) 6 / x AS part, id FROM a WHERE shown(x) ORDER BY 6 / x, id;
CREATE VIEW firsts AS SELECT DISTINCT ON (x) x, y, id FROM a ORDER BY x, id DESC;
CREATE VIEW tagged AS SELECT id, x, unnest(tags) AS tag FROM a;
CREATE VIEW ranked AS SELECT id, x, t, lower(t) AS low, rank() OVER (PARTITION BY lower(t) ORDER BY y) AS r FROM a;
ANALYZE;
