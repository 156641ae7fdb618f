\set user random(1, 500)
\set article random_exponential(1, 2000, 5)
BEGIN;
SELECT l.token, l.data, u.id, u.name, u.email FROM login l INNER JOIN author u ON l.author_id = u.id WHERE l.token = :user LIMIT 21;
SELECT a.id, a.title, a.body, a.comments, a.changed FROM article a WHERE a.number = :article LIMIT 21;
INSERT INTO comment (article_id, author_id, body, created) VALUES (:article, :user, 'Thank you. I have tried this at home, and it works as you say, except on Mondays.', now()) RETURNING id;
UPDATE article SET comments = comments + 1, changed = now() WHERE id = :article;
COMMIT;
