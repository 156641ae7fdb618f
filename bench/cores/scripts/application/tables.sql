-- A site with articles and comments, as an ORM makes it: serial keys, deferred foreign keys, and no shard key.
CREATE TABLE author (id bigserial PRIMARY KEY, name varchar(150) NOT NULL, email varchar(254) NOT NULL);
CREATE TABLE topic (id bigserial PRIMARY KEY, name varchar(80) NOT NULL);
CREATE TABLE login (
    token bigint PRIMARY KEY,
    author_id bigint NOT NULL REFERENCES author DEFERRABLE INITIALLY DEFERRED,
    data text NOT NULL
);
CREATE TABLE article (
    id bigserial PRIMARY KEY,
    number int NOT NULL UNIQUE,
    topic_id bigint NOT NULL REFERENCES topic DEFERRABLE INITIALLY DEFERRED,
    author_id bigint NOT NULL REFERENCES author DEFERRABLE INITIALLY DEFERRED,
    title varchar(200) NOT NULL,
    body text NOT NULL,
    comments int NOT NULL,
    changed timestamptz NOT NULL
);
CREATE TABLE comment (
    id bigserial PRIMARY KEY,
    article_id bigint NOT NULL REFERENCES article DEFERRABLE INITIALLY DEFERRED,
    author_id bigint NOT NULL REFERENCES author DEFERRABLE INITIALLY DEFERRED,
    body text NOT NULL,
    created timestamptz NOT NULL
);
CREATE INDEX ON login (author_id);
CREATE INDEX ON article (topic_id, changed);
CREATE INDEX ON article (author_id);
CREATE INDEX ON comment (article_id);
CREATE INDEX ON comment (author_id);
INSERT INTO author (name, email) SELECT md5(g::text), g || '@example.com' FROM generate_series(1, 500) g;
INSERT INTO topic (name) SELECT md5(g::text) FROM generate_series(1, 100) g;
INSERT INTO login SELECT g, g, repeat(md5(g::text), 4) FROM generate_series(1, 500) g;
INSERT INTO article (number, topic_id, author_id, title, body, comments, changed)
    SELECT g, g % 100 + 1, g * 7 % 500 + 1, md5(g::text), repeat(md5(g::text), 10), 3, now() - g * interval '1 hour'
    FROM generate_series(1, 2000) g;
INSERT INTO comment (article_id, author_id, body, created)
    SELECT g % 2000 + 1, g * 13 % 500 + 1, repeat(md5(g::text), 3), now() FROM generate_series(1, 6000) g;
ANALYZE;
