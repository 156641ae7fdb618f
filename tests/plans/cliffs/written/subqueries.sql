-- Written by a language model, for the tables of ../forum.py.

-- EXISTS
SELECT EXISTS (SELECT 1 FROM posts WHERE slug = :slug);
SELECT EXISTS (SELECT 1 FROM posts);
SELECT EXISTS (SELECT 1 FROM posts WHERE status = 'draft' ORDER BY views);
SELECT EXISTS (SELECT DISTINCT user_id FROM comments);
SELECT EXISTS (SELECT FROM posts p JOIN comments c ON c.post_id = p.id);
SELECT id FROM users u WHERE EXISTS (SELECT 1 FROM posts WHERE user_id = u.id AND slug = :slug);
SELECT id FROM users u WHERE EXISTS (SELECT 1 FROM posts WHERE user_id = u.id AND created_at > :recent);
SELECT id FROM posts p WHERE user_id = :user AND EXISTS (SELECT 1 FROM comments WHERE post_id = p.id AND state = :state);
SELECT id FROM posts p WHERE id < :n AND EXISTS (SELECT 1 FROM comments WHERE post_id = p.id AND state IN ('visible', 'hidden'));
SELECT id FROM posts p WHERE EXISTS (SELECT 1 FROM votes WHERE post_id = p.id AND user_id = :user LIMIT 1);
SELECT id FROM posts p WHERE EXISTS (SELECT 1 FROM users u WHERE u.id = p.user_id AND u.name ILIKE :infix);
SELECT id FROM comments c WHERE EXISTS (SELECT FROM posts p JOIN users u ON u.id = p.user_id WHERE p.id = c.post_id AND u.name = :word);
SELECT id FROM users u WHERE EXISTS (SELECT FROM posts p WHERE p.user_id = u.id AND EXISTS (SELECT FROM votes WHERE post_id = p.id AND user_id = :user));
SELECT id FROM posts p WHERE forum_id = :forum AND (user_id = :user OR EXISTS (SELECT FROM follows WHERE follower_id = :user AND followee_id = p.user_id));
SELECT id FROM posts p WHERE user_id = :user AND (EXISTS (SELECT FROM votes WHERE post_id = p.id) OR EXISTS (SELECT FROM comments WHERE post_id = p.id));
SELECT id, EXISTS (SELECT FROM comments WHERE post_id = p.id) FROM posts p WHERE forum_id = :forum;
SELECT id, CASE WHEN EXISTS (SELECT FROM votes WHERE post_id = p.id AND value > 0) THEN 1 ELSE 0 END FROM posts p WHERE id = ANY (:posts);
SELECT id FROM posts p WHERE user_id = :user AND EXISTS (SELECT FROM comments WHERE post_id = p.id GROUP BY user_id HAVING count(*) > 1);
SELECT id FROM users u WHERE id = :user AND EXISTS (SELECT FROM posts WHERE user_id = u.id UNION ALL SELECT FROM comments WHERE user_id = u.id);
SELECT id FROM users u WHERE id = ANY (:users) AND EXISTS (SELECT FROM posts WHERE user_id = u.id OR editor_id = u.id);
SELECT id FROM posts WHERE views = 3 AND EXISTS (SELECT FROM users WHERE id = :user AND role = 'admin');
SELECT id FROM posts p WHERE EXISTS (SELECT FROM unnest(:posts) w WHERE w = p.id);
SELECT id FROM posts p WHERE id = :post AND EXISTS (SELECT FROM posts WHERE score > p.score);

-- NOT EXISTS and NOT IN
SELECT id FROM posts p WHERE forum_id = :forum AND NOT EXISTS (SELECT 1 FROM comments WHERE post_id = p.id);
SELECT id FROM users u WHERE created_at > :recent AND NOT EXISTS (SELECT 1 FROM posts WHERE user_id = u.id AND status = :status);
SELECT id FROM comments c WHERE post_id = :post AND NOT EXISTS (SELECT FROM comments WHERE post_id = c.post_id AND created_at > c.created_at);
SELECT id FROM posts WHERE forum_id = :forum AND id NOT IN (SELECT post_id FROM votes WHERE user_id = :user);
SELECT id FROM posts WHERE user_id NOT IN (SELECT followee_id FROM follows WHERE follower_id = :user) ORDER BY id DESC LIMIT :page;
SELECT w FROM unnest(:posts) w WHERE NOT EXISTS (SELECT FROM posts WHERE id = w);
SELECT followee_id FROM follows a WHERE follower_id = :user AND NOT EXISTS (SELECT FROM follows b WHERE b.follower_id = a.followee_id AND b.followee_id = a.follower_id);
SELECT id FROM users u WHERE id = :user AND NOT EXISTS (SELECT FROM posts p WHERE p.user_id = u.id AND NOT EXISTS (SELECT FROM comments WHERE post_id = p.id));
SELECT id FROM posts p WHERE user_id = :user AND NOT EXISTS (SELECT FROM comments c JOIN users u ON u.id = c.user_id WHERE c.post_id = p.id AND u.role = :role);
SELECT id FROM posts p WHERE user_id = :user AND score >= ALL (SELECT score FROM posts WHERE forum_id = p.forum_id);

-- IN
SELECT id FROM posts WHERE user_id IN (SELECT followee_id FROM follows WHERE follower_id = :user);
SELECT id FROM posts WHERE user_id IN (SELECT id FROM users WHERE banned_at IS NOT NULL);
SELECT id FROM comments WHERE post_id IN (SELECT id FROM posts WHERE forum_id IN (SELECT id FROM forums WHERE slug = :section));
SELECT id FROM users WHERE id IN (SELECT DISTINCT user_id FROM comments WHERE post_id = :post);
SELECT id FROM users WHERE id IN (SELECT user_id FROM posts WHERE created_at > :recent GROUP BY user_id HAVING count(*) > 1);
SELECT id FROM comments WHERE post_id IN (SELECT id FROM posts ORDER BY score DESC LIMIT 5);
SELECT id FROM comments WHERE id IN (SELECT max(id) FROM comments WHERE post_id = ANY (:posts) GROUP BY post_id);
SELECT id FROM posts WHERE user_id IN (SELECT followee_id FROM follows WHERE follower_id = :user UNION SELECT :user);
SELECT value FROM votes WHERE (user_id, post_id) IN (SELECT user_id, post_id FROM comments WHERE id < :n);
SELECT id FROM comments WHERE (post_id, created_at) IN (SELECT post_id, max(created_at) FROM comments WHERE user_id = :user GROUP BY post_id);
SELECT id FROM posts WHERE id = ANY (ARRAY(SELECT post_id FROM votes WHERE user_id = :user));
SELECT id FROM posts WHERE id = ANY ((SELECT array_agg(post_id) FROM votes WHERE user_id = :user)::bigint[]);
SELECT id FROM posts WHERE user_id = :user OR user_id = ANY (ARRAY(SELECT followee_id FROM follows WHERE follower_id = :user));
SELECT id FROM posts WHERE user_id = :user AND id IN (SELECT post_id FROM comments);
SELECT id FROM posts WHERE id = :post AND user_id IN (SELECT id FROM users WHERE is_active);
SELECT id FROM posts p WHERE forum_id = :forum AND :user IN (SELECT user_id FROM votes WHERE post_id = p.id);
SELECT id FROM users WHERE lower(email) IN (SELECT lower(email) FROM users WHERE invited_by = :user);
SELECT id FROM posts WHERE user_id IN (SELECT followee_id FROM follows WHERE follower_id = :user) ORDER BY created_at DESC LIMIT :page;
SELECT id FROM events WHERE user_id IN (SELECT id FROM users WHERE profile @> :team);

-- scalar subqueries
SELECT id FROM posts WHERE user_id = (SELECT id FROM users WHERE name = :word);
SELECT id FROM posts WHERE id > (SELECT max(id) - 20 FROM posts);
SELECT c.id FROM posts p JOIN comments c ON c.post_id = p.id WHERE p.created_at > (SELECT max(created_at) - interval '10 hours' FROM posts);
SELECT id, (SELECT name FROM users WHERE id = p.user_id) FROM posts p WHERE forum_id = :forum;
SELECT id, (SELECT body FROM comments WHERE post_id = p.id ORDER BY created_at DESC LIMIT 1) FROM posts p WHERE user_id = :user;
SELECT id, (SELECT id FROM comments WHERE user_id = u.id ORDER BY id DESC LIMIT 1) FROM users u WHERE id = ANY (:users);
SELECT id, (SELECT min(id) FROM posts WHERE id > p.id) FROM posts p WHERE user_id = :user;
SELECT id FROM posts p WHERE forum_id = :forum AND (SELECT count(*) FROM comments WHERE post_id = p.id) > 2;
SELECT id FROM posts p WHERE user_id = :user AND score > (SELECT avg(score) FROM posts WHERE forum_id = p.forum_id);
SELECT id FROM posts p WHERE forum_id = :forum ORDER BY (SELECT sum(value) FROM votes WHERE post_id = p.id) DESC NULLS LAST, id LIMIT 5;
SELECT c.id FROM posts p JOIN comments c ON c.id = (SELECT max(id) FROM comments WHERE post_id = p.id) WHERE p.user_id = :user;
SELECT id, ARRAY(SELECT user_id FROM votes WHERE post_id = p.id ORDER BY 1) FROM posts p WHERE id = :post;
SELECT coalesce((SELECT id FROM posts WHERE id = 5), (SELECT min(id) FROM posts WHERE views = :n));
SELECT CASE WHEN :n > 0 THEN 0 WHEN :n < 0 THEN (SELECT sum(views) FROM posts) END;
SELECT id FROM (SELECT id, (SELECT sum(score) FROM comments) AS unused FROM posts) s WHERE id = :post;
SELECT json_build_object('id', u.id, 'posts', (SELECT json_agg(json_build_object('id', p.id, 'comments', (SELECT json_agg(c.body ORDER BY c.id) FROM comments c WHERE c.post_id = p.id)) ORDER BY p.id) FROM posts p WHERE p.user_id = u.id)) FROM users u WHERE u.id = :user;
SELECT row_to_json(s) FROM (SELECT id, name FROM users) s WHERE s.id = :user;

-- WITH
WITH mine AS (SELECT * FROM posts) SELECT id FROM mine WHERE user_id = :user;
WITH mine AS (SELECT id FROM posts WHERE user_id = :user) SELECT c.id FROM mine JOIN comments c ON c.post_id = mine.id;
WITH mine AS MATERIALIZED (SELECT id FROM posts WHERE user_id = :user) SELECT c.id FROM comments c WHERE c.post_id IN (SELECT id FROM mine);
WITH mine AS (SELECT id FROM posts WHERE user_id = :user) SELECT (SELECT count(*) FROM comments WHERE post_id IN (SELECT id FROM mine)), (SELECT count(*) FROM votes WHERE post_id IN (SELECT id FROM mine));
WITH every_post AS NOT MATERIALIZED (SELECT * FROM posts) SELECT b.id FROM every_post a JOIN every_post b ON b.user_id = a.user_id WHERE a.id = :post;
WITH settings AS (SELECT :recent AS since) SELECT id FROM posts, settings WHERE created_at > since;
WITH page AS (SELECT id FROM posts ORDER BY created_at DESC LIMIT :page), counts AS (SELECT post_id, count(*) AS n FROM comments WHERE post_id IN (SELECT id FROM page) GROUP BY 1) SELECT id, n FROM page LEFT JOIN counts ON post_id = id;
WITH unused AS (SELECT sum(views) FROM posts) SELECT name FROM users WHERE id = :user;
WITH everything AS MATERIALIZED (SELECT id FROM comments) SELECT count(*) FROM (SELECT FROM everything LIMIT 5) s;
WITH me AS (SELECT * FROM users WHERE name = :word) SELECT p.id FROM posts p, me WHERE p.user_id = me.id OR p.editor_id = (SELECT id FROM me);

-- recursion
WITH RECURSIVE thread AS (SELECT id FROM comments WHERE id = :comment UNION ALL SELECT c.id FROM comments c JOIN thread t ON c.parent_id = t.id) SELECT * FROM thread;
WITH RECURSIVE up AS (SELECT id, parent_id FROM comments WHERE id = :comment UNION SELECT c.id, c.parent_id FROM up JOIN comments c ON c.id = up.parent_id) SELECT * FROM up;
WITH RECURSIVE tree AS (SELECT id FROM forums WHERE id = :forum UNION ALL SELECT f.id FROM forums f, tree WHERE f.parent_id = tree.id) SELECT p.id FROM posts p WHERE forum_id IN (SELECT id FROM tree);
WITH RECURSIVE near (id, depth) AS (SELECT :user, 0 UNION SELECT followee_id, depth + 1 FROM follows JOIN near ON follower_id = id WHERE depth < 3) SELECT u.name FROM near JOIN users u USING (id);
WITH RECURSIVE skip AS (SELECT min(state) AS state FROM jobs UNION ALL SELECT (SELECT min(state) FROM jobs WHERE state > skip.state) FROM skip WHERE state IS NOT NULL) SELECT * FROM skip;
WITH RECURSIVE thread AS (SELECT id, ARRAY[id] AS path FROM comments WHERE post_id = :post AND parent_id IS NULL UNION ALL SELECT c.id, path || c.id FROM thread t JOIN comments c ON c.parent_id = t.id AND c.state = :state) SELECT id FROM thread ORDER BY path;
WITH RECURSIVE chain AS (SELECT id, invited_by FROM users WHERE id = :user UNION ALL SELECT u.id, u.invited_by FROM users u JOIN chain ON u.id = chain.invited_by) CYCLE id SET looped USING path SELECT id FROM chain;

-- sets and views
SELECT followee_id FROM follows WHERE follower_id = :user INTERSECT SELECT follower_id FROM follows WHERE followee_id = :user;
SELECT id FROM posts WHERE user_id = :user EXCEPT SELECT post_id FROM votes WHERE user_id = :user;
SELECT * FROM (SELECT user_id FROM posts UNION SELECT user_id FROM comments) s WHERE user_id = :user;
SELECT * FROM (SELECT user_id FROM posts INTERSECT SELECT user_id FROM votes) s WHERE user_id = :user;
SELECT kind, id FROM activity WHERE user_id = :user;
SELECT id FROM activity WHERE kind = 'post' AND created_at > :recent;
SELECT id FROM activity WHERE kind = 'vote';
SELECT a.id FROM users u JOIN activity a ON a.user_id = u.id WHERE u.name = :word;
SELECT a.id FROM users u LEFT JOIN activity a ON a.user_id = u.id WHERE u.id = ANY (:users);
SELECT id FROM activity WHERE user_id IN (SELECT followee_id FROM follows WHERE follower_id = :user);
SELECT * FROM post_cards WHERE id = :post;
SELECT id FROM post_cards WHERE author = :word;
SELECT id FROM post_cards WHERE editor = :word;
SELECT id FROM post_cards WHERE forum = :section ORDER BY created_at DESC LIMIT 5;
SELECT * FROM post_cards ORDER BY created_at DESC LIMIT :page;
SELECT n.id, c.author, c.editor FROM notifications n LEFT JOIN post_cards c ON c.id = n.post_id WHERE n.user_id = :user;
SELECT u.id, p.id FROM users u LEFT JOIN live_posts p ON p.user_id = u.id WHERE lower(u.email) = :email;
SELECT id FROM live_posts WHERE title ILIKE :infix OR meta @> :ref;
