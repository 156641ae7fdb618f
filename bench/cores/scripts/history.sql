CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL, note text NOT NULL);
INSERT INTO account SELECT g, 1000, md5(g::text) FROM generate_series(1, 100000) g;
CREATE TABLE history (tid int, bid int, aid int, delta int, mtime timestamp, filler char(22));
