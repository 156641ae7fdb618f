\set user random(1, 500)
\set article random_exponential(1, 2000, 5)
BEGIN;
SELECT l.token, l.data, u.id, u.name, u.email FROM login l INNER JOIN author u ON l.author_id = u.id WHERE l.token = :user LIMIT 21;
SELECT a.id, a.title, a.body, a.comments, a.changed, u.name, t.name FROM article a INNER JOIN author u ON a.author_id = u.id INNER JOIN topic t ON a.topic_id = t.id WHERE a.number = :article LIMIT 21;
SELECT c.id, c.body, c.created, u.name FROM comment c INNER JOIN author u ON c.author_id = u.id WHERE c.article_id = :article ORDER BY c.id DESC LIMIT 10;
COMMIT;
