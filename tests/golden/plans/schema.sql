CREATE TABLE account (id int PRIMARY KEY, tenant int NOT NULL, email text NOT NULL UNIQUE);
CREATE TABLE post (id int PRIMARY KEY, tenant int NOT NULL, author int NOT NULL, state text, at int NOT NULL, title text);
INSERT INTO account SELECT n, n % 20, 'a' || n FROM generate_series(1, 400) n;
INSERT INTO post SELECT n, n % 20, n % 400 + 1, CASE WHEN n % 50 = 0 THEN 'draft' WHEN n % 51 > 0 THEN 'live' END, n, 't' || n
FROM generate_series(1, 1600) n;
CREATE INDEX ON post (tenant, at);
CREATE INDEX ON post (author);
CREATE INDEX ON post (at);
CREATE INDEX ON post (title);
CREATE INDEX drafts ON post (at) WHERE state IN ('draft', 'held');
CREATE INDEX ON post (state);
CREATE FUNCTION is_by(author int, wanted int) RETURNS bool RETURN author = wanted;
CREATE FUNCTION posts_of(int) RETURNS SETOF post LANGUAGE sql STABLE AS 'SELECT * FROM post WHERE tenant = $1';
CREATE TABLE note (tenant int, id int, tags int[], PRIMARY KEY (tenant, id));
INSERT INTO note SELECT n % 2, n, ARRAY[n % 37] FROM generate_series(1, 1600) n;
CREATE INDEX ON note USING gin (tags);
ANALYZE;
