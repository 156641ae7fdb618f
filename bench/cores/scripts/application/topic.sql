\set user random(1, 500)
\set topic random(1, 100)
BEGIN;
SELECT l.token, l.data, u.id, u.name, u.email FROM login l INNER JOIN author u ON l.author_id = u.id WHERE l.token = :user LIMIT 21;
SELECT count(*) FROM article a WHERE a.topic_id = :topic;
SELECT a.id, a.number, a.title, a.comments, u.name FROM article a INNER JOIN author u ON a.author_id = u.id WHERE a.topic_id = :topic ORDER BY a.changed DESC LIMIT 10;
COMMIT;
