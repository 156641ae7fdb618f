-- Written by a language model, for the tables of ../forum.py.

-- UPDATE
UPDATE posts SET views = views + 1 WHERE id = :post;
UPDATE posts SET deleted_at = '2025-02-01' WHERE user_id = :user AND deleted_at IS NULL;
UPDATE posts SET status = :status WHERE id = ANY (:posts) RETURNING id;
UPDATE users SET karma = karma + 1 WHERE lower(email) = :email;
UPDATE notifications SET read_at = '2025-02-01' WHERE user_id = :user AND read_at IS NULL;
UPDATE comments SET state = 'hidden' WHERE id < :n AND state = :state;
UPDATE posts SET tags = array_remove(tags, :tag) WHERE tags @> ARRAY[:tag];
UPDATE posts SET meta = meta || '{"seen": 1}' WHERE meta @> :ref;
UPDATE posts SET score = CASE id WHEN 3 THEN 1 WHEN 4 THEN 2 ELSE :n END WHERE id IN (3, 4, :post);
UPDATE events SET kind = 'seen' WHERE user_id = :user;
UPDATE live_posts SET views = 0 WHERE slug = :slug;
UPDATE jobs SET locked_by = NULL WHERE locked_by = 'worker-1';
UPDATE posts SET views = 0 WHERE user_id = :user AND (:status? IS NULL OR status = :status?);

-- UPDATE with other tables
UPDATE users SET karma = karma + 1 WHERE id = (SELECT user_id FROM posts WHERE id = :post);
UPDATE users u SET karma = karma + 1 FROM posts p WHERE p.user_id = u.id AND p.slug = :slug;
UPDATE comments c SET score = 0 FROM posts p WHERE c.post_id = p.id AND p.user_id = :user AND c.state = :state;
UPDATE comments c SET score = 0 FROM posts p WHERE c.post_id = p.id AND p.id < 6 AND c.state IN ('visible', 'hidden');
UPDATE posts p SET score = (SELECT coalesce(sum(value), 0) FROM votes WHERE post_id = p.id) WHERE user_id = :user;
UPDATE posts p SET (score, views) = (SELECT count(*), count(parent_id) FROM comments WHERE post_id = p.id) WHERE id = :post;
UPDATE posts p SET views = w.n FROM (VALUES (:post, 1), (4, 2)) w (id, n) WHERE p.id = w.id;
UPDATE posts p SET views = w.n FROM unnest(:posts) WITH ORDINALITY w (id, n) WHERE p.id = w.id;
UPDATE posts p SET score = s.n FROM (SELECT post_id, count(*) AS n FROM comments WHERE user_id = :user GROUP BY 1) s WHERE s.post_id = p.id;
UPDATE users u SET karma = t.score FROM user_totals t WHERE t.user_id = u.id AND u.id = :user;
UPDATE comments SET state = 'hidden' WHERE user_id IN (SELECT id FROM users WHERE banned_at IS NOT NULL);
UPDATE posts p SET views = 0 WHERE EXISTS (SELECT FROM votes WHERE post_id = p.id AND user_id = :user);
UPDATE posts p SET views = 1 FROM posts old WHERE old.id = p.id AND p.id = :post RETURNING old.views;
UPDATE comments SET score = 1 WHERE id IN (SELECT id FROM comments WHERE id > :comment ORDER BY id LIMIT 10);

-- DELETE
DELETE FROM sessions WHERE token = :token;
DELETE FROM sessions WHERE user_id = :user AND token <> :token;
DELETE FROM sessions WHERE expires_at < :early;
DELETE FROM votes WHERE post_id = :post;
DELETE FROM votes WHERE (user_id, post_id) IN ((:user, :post), (5, 14));
DELETE FROM follows WHERE follower_id = :user OR followee_id = :user;
DELETE FROM events WHERE created_at > :recent AND kind = 'login';
DELETE FROM comments WHERE post_id IN (SELECT id FROM posts WHERE user_id = :user);
DELETE FROM comments c USING posts p, users u WHERE c.post_id = p.id AND p.user_id = u.id AND u.name = :word;
DELETE FROM notifications n WHERE user_id = :user AND NOT EXISTS (SELECT FROM posts WHERE id = n.post_id);
DELETE FROM notifications WHERE user_id = :user AND id NOT IN (SELECT id FROM notifications WHERE user_id = :user ORDER BY id DESC LIMIT 1);
DELETE FROM notifications WHERE id IN (SELECT id FROM notifications WHERE user_id = :user ORDER BY id DESC OFFSET 1);
DELETE FROM comments WHERE id IN (SELECT id FROM comments WHERE created_at < :moment ORDER BY created_at LIMIT 10);
DELETE FROM votes WHERE ctid IN (SELECT ctid FROM votes WHERE user_id = :user);
DELETE FROM sessions WHERE ctid = ANY (ARRAY(SELECT ctid FROM sessions ORDER BY expires_at LIMIT 5));
DELETE FROM comments a USING comments b WHERE a.post_id = b.post_id AND a.id > b.id AND b.user_id = :user;

-- INSERT and MERGE
INSERT INTO votes VALUES (7, :post, 1) ON CONFLICT (user_id, post_id) DO UPDATE SET value = excluded.value;
INSERT INTO follows SELECT :user, :other WHERE NOT EXISTS (SELECT FROM follows WHERE follower_id = :user AND followee_id = :other);
INSERT INTO follows SELECT :other, followee_id FROM follows WHERE follower_id = :user ON CONFLICT DO NOTHING;
INSERT INTO notifications SELECT 100000 + f.follower_id, f.follower_id, p.id, 'reply', NULL, p.created_at FROM posts p JOIN follows f ON f.followee_id = p.user_id WHERE p.id = :post;
INSERT INTO comments SELECT max(id) + 1, :post, :user, NULL, 'Thanks', 'visible', 0, '2025-02-01' FROM comments;
INSERT INTO votes VALUES ((SELECT id FROM users WHERE name = :word), (SELECT id FROM posts WHERE slug = :slug), 1) ON CONFLICT DO NOTHING;
MERGE INTO votes v USING (VALUES (:user, :post)) w (u, p) ON v.user_id = w.u AND v.post_id = w.p WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (u, p, 1);
MERGE INTO users u USING (SELECT user_id, count(*) AS n FROM posts WHERE forum_id = :forum GROUP BY 1) s ON u.id = s.user_id WHEN MATCHED THEN UPDATE SET karma = n;
MERGE INTO comments c USING posts p ON c.post_id = p.id AND p.user_id = :user WHEN MATCHED THEN UPDATE SET score = p.score;

-- changes in WITH
WITH gone AS (DELETE FROM votes WHERE user_id = :user RETURNING post_id, value) UPDATE posts p SET score = score - value FROM gone WHERE p.id = gone.post_id;
WITH changed AS (UPDATE posts SET views = 0 WHERE user_id = :user RETURNING id) SELECT c.id FROM changed JOIN comments c ON c.post_id = changed.id;
WITH gone AS (DELETE FROM comments WHERE post_id = :post RETURNING user_id) DELETE FROM notifications WHERE user_id IN (SELECT user_id FROM gone);
WITH added AS (INSERT INTO follows VALUES (:user, 900) ON CONFLICT DO NOTHING RETURNING followee_id) SELECT u.name FROM added JOIN users u ON u.id = followee_id;
WITH RECURSIVE thread AS (SELECT id FROM comments WHERE id = :comment UNION ALL SELECT c.id FROM comments c JOIN thread t ON c.parent_id = t.id) DELETE FROM comments WHERE id IN (SELECT id FROM thread);

-- queues and locks
SELECT id FROM jobs WHERE state = 'waiting' AND queue = :queue ORDER BY priority DESC, run_at LIMIT 1 FOR UPDATE SKIP LOCKED;
SELECT id FROM jobs WHERE state = 'done' AND run_at <= :recent ORDER BY run_at LIMIT 5 FOR UPDATE SKIP LOCKED;
SELECT id FROM jobs WHERE state IN ('waiting', 'failed') ORDER BY run_at LIMIT 5;
SELECT id FROM jobs WHERE state = 'waiting' AND queue = ANY (ARRAY[:queue, 'queue-0']) AND locked_by IS NULL ORDER BY id LIMIT 3;
SELECT queue, count(*), min(run_at) FROM jobs WHERE state = 'waiting' GROUP BY queue;
UPDATE jobs SET state = 'running' WHERE id = (SELECT id FROM jobs WHERE state = 'waiting' ORDER BY run_at LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id;
WITH next AS (SELECT id FROM jobs WHERE state = 'waiting' AND queue = :queue ORDER BY priority DESC, run_at LIMIT 3 FOR UPDATE SKIP LOCKED) UPDATE jobs j SET locked_by = 'me' FROM next WHERE j.id = next.id RETURNING j.id;
DELETE FROM jobs WHERE id IN (SELECT id FROM jobs ORDER BY id LIMIT 5 FOR UPDATE SKIP LOCKED) RETURNING id;
SELECT j.id FROM jobs j WHERE state = 'waiting' AND NOT EXISTS (SELECT FROM jobs o WHERE o.queue = j.queue AND o.locked_by = 'worker-2') ORDER BY run_at LIMIT 1;
SELECT p.id FROM posts p JOIN users u ON u.id = p.user_id WHERE u.name = :word FOR UPDATE OF p;
SELECT id FROM users WHERE id = ANY (:users) ORDER BY id FOR NO KEY UPDATE;
SELECT p.id FROM posts p LEFT JOIN users e ON e.id = p.editor_id ORDER BY p.id LIMIT 3 FOR SHARE OF p;
