-- Written by a language model, for the tables of ../forum.py.

-- min and max
SELECT max(id) FROM posts;
SELECT min(created_at), max(created_at) FROM comments;
SELECT coalesce(max(id), 0) + 1 FROM comments;
SELECT max(id) - min(id), max(score) FROM posts;
SELECT max(created_at) FROM posts WHERE forum_id = :forum;
SELECT max(id) FROM posts WHERE user_id = :user;
SELECT max(id) FROM posts WHERE status = 'published';
SELECT min(id) FROM posts WHERE id > :post;
SELECT max(created_at) FROM posts WHERE created_at < :moment;
SELECT min(id) FROM posts WHERE created_at > :recent;
SELECT max(lower(email)) FROM users;
SELECT min(name) FROM users;
SELECT max(karma) FROM users WHERE country = :country;
SELECT max(created_at) FROM events;
SELECT min(id), max(id) FROM events;
SELECT max(created_at) FROM activity;
SELECT max(id) FROM live_posts;
SELECT max(DISTINCT score) FROM posts;
SELECT max(id) FROM posts HAVING max(id) > :n;
SELECT greatest((SELECT max(created_at) FROM posts), (SELECT max(created_at) FROM comments));
SELECT max(id) FROM (SELECT id FROM posts UNION ALL SELECT id FROM comments) s;
SELECT * FROM posts WHERE id = (SELECT max(id) FROM posts);
SELECT min(run_at) FROM jobs WHERE state = 'done';
SELECT extract(epoch FROM timestamptz '2026-01-01' - max(created_at)) FROM posts;
SELECT max(address) FROM sessions;

-- min and max among NULLs
SELECT max(edited_at) FROM posts;
SELECT min(edited_at) FROM posts;
SELECT max(editor_id), min(editor_id) FROM posts;
SELECT max(banned_at) FROM users;
SELECT max(locked_by) FROM jobs;
SELECT max(parent_id) FROM comments;
SELECT max(edited_at) FROM posts WHERE status = 'draft';
SELECT max(edited_at) FROM posts WHERE edited_at < :moment;
SELECT id FROM posts WHERE edited_at = (SELECT max(edited_at) FROM posts);
SELECT max(post_id) FROM notifications WHERE post_id IS NOT NULL;

-- counts and sums
SELECT count(*) FROM posts WHERE user_id = :user;
SELECT count(*) FROM notifications WHERE user_id = :user AND read_at IS NULL;
SELECT count(*) FILTER (WHERE value > 0), count(*) FILTER (WHERE value < 0) FROM votes WHERE post_id = :post;
SELECT count(DISTINCT user_id) FROM comments WHERE created_at > :recent;
SELECT sum(cost) FROM jobs WHERE state = 'waiting';
SELECT count(*) > 0 FROM follows WHERE follower_id = :user AND followee_id = :other;
SELECT count(*) FROM (SELECT DISTINCT p.id FROM posts p JOIN comments c ON c.post_id = p.id WHERE c.user_id = :user) s;
SELECT sum(v.value) FROM posts p JOIN votes v ON v.post_id = p.id WHERE p.user_id = :user;
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY score) FROM posts WHERE forum_id = :forum;
SELECT string_agg(u.name, ', ' ORDER BY u.name) FROM votes v JOIN users u ON u.id = v.user_id WHERE v.post_id = :post;
SELECT (SELECT count(*) FROM follows WHERE follower_id = :user), (SELECT count(*) FROM follows WHERE followee_id = :user);
SELECT count(*) FROM events WHERE user_id = :user AND kind = 'login';
SELECT count(*) FROM posts WHERE false;

-- groups
SELECT status, count(*) FROM posts WHERE forum_id = :forum GROUP BY status;
SELECT post_id, count(*) FROM comments WHERE post_id = ANY (:posts) GROUP BY post_id;
SELECT user_id, count(*) FROM posts GROUP BY user_id HAVING user_id = :user;
SELECT user_id, count(*) FROM posts GROUP BY user_id HAVING user_id < :n AND count(*) > 1;
SELECT date_trunc('day', created_at), count(*) FROM comments WHERE created_at > :recent GROUP BY 1;
SELECT forum_id, status, count(*) FROM posts WHERE forum_id = :forum GROUP BY ROLLUP (forum_id, status);
SELECT u.name, count(p.id) FROM users u LEFT JOIN posts p ON p.user_id = u.id WHERE u.id = ANY (:users) GROUP BY u.id;
SELECT u.name, count(*) FROM comments c JOIN users u ON u.id = c.user_id WHERE c.created_at > :recent GROUP BY u.name ORDER BY 2 DESC, 1 LIMIT 5;
SELECT p.id, count(DISTINCT c.id), count(DISTINCT v.user_id) FROM posts p LEFT JOIN comments c ON c.post_id = p.id LEFT JOIN votes v ON v.post_id = p.id WHERE p.user_id = :user GROUP BY p.id;
SELECT post_id FROM votes WHERE user_id IN (:user, :user + 1) GROUP BY post_id HAVING count(*) = 2;
SELECT kind, count(*) FROM events WHERE created_at >= :recent GROUP BY kind;
SELECT f.slug, max(p.created_at) FROM forums f JOIN posts p ON p.forum_id = f.id WHERE f.parent_id = :forum GROUP BY f.slug;

-- conditions above groups
SELECT * FROM user_totals WHERE user_id = :user;
SELECT * FROM user_totals WHERE user_id = ANY (:users);
SELECT * FROM user_totals WHERE user_id < :n AND posts > 2;
SELECT u.name, t.posts FROM users u JOIN user_totals t ON t.user_id = u.id WHERE u.id = :user;
SELECT u.name, t.posts FROM users u LEFT JOIN user_totals t ON t.user_id = u.id WHERE u.id = :user;
SELECT * FROM user_totals WHERE user_id = (SELECT user_id FROM posts WHERE id = :post);
SELECT u.id, (SELECT posts FROM user_totals WHERE user_id = u.id) FROM users u WHERE u.invited_by = :user;
SELECT * FROM user_totals ORDER BY user_id DESC LIMIT :page;
SELECT c.id FROM comments c JOIN (SELECT post_id, max(created_at) AS last FROM comments GROUP BY post_id) m ON m.post_id = c.post_id AND m.last = c.created_at WHERE c.post_id = :post;
SELECT * FROM (SELECT DISTINCT user_id, forum_id FROM posts) s WHERE user_id = :user;
SELECT * FROM (SELECT DISTINCT ON (post_id) post_id, body FROM comments ORDER BY post_id, created_at DESC) s WHERE post_id = :post;
SELECT * FROM (SELECT lower(email) AS e, count(*) FROM users GROUP BY 1) s WHERE e = :email;

-- windows
SELECT id, rank() OVER (PARTITION BY user_id ORDER BY score DESC) FROM posts WHERE forum_id = :forum;
SELECT id FROM (SELECT id, user_id, row_number() OVER (PARTITION BY user_id ORDER BY score DESC) AS n FROM posts) s WHERE user_id = :user AND n <= 2;
SELECT id FROM (SELECT id, post_id, row_number() OVER (PARTITION BY post_id ORDER BY created_at) AS n FROM comments) s WHERE post_id = ANY (:posts) AND n = 1;
SELECT * FROM (SELECT forum_id, id, lead(id) OVER w, lag(id) OVER w FROM posts WINDOW w AS (PARTITION BY forum_id ORDER BY created_at)) s WHERE forum_id = :forum;
SELECT * FROM (SELECT user_id, count(*) OVER (PARTITION BY user_id), sum(score) OVER (PARTITION BY user_id, state) FROM comments) s WHERE user_id BETWEEN :user AND :other;
WITH ranked AS (SELECT id, user_id, dense_rank() OVER (PARTITION BY user_id ORDER BY id) AS n FROM events) SELECT id FROM ranked WHERE user_id = :user AND n = 1;
SELECT id, created_at - lag(created_at) OVER (ORDER BY created_at) FROM events WHERE user_id = :user;
