-- Written by a language model, for the tables of ../forum.py.

-- the first rows of an index
SELECT id FROM posts ORDER BY id LIMIT :page;
SELECT id FROM posts ORDER BY id DESC LIMIT :page OFFSET :n;
SELECT id FROM posts ORDER BY created_at DESC FETCH FIRST 10 ROWS ONLY;
SELECT id FROM posts ORDER BY score DESC FETCH FIRST 5 ROWS WITH TIES;
SELECT id FROM posts WHERE status = 'published' AND deleted_at IS NULL ORDER BY created_at DESC LIMIT :page;
SELECT id FROM posts WHERE status = :status ORDER BY id LIMIT 2;
SELECT id FROM posts WHERE forum_id = :forum ORDER BY created_at DESC LIMIT 5;
SELECT id FROM posts WHERE forum_id = :forum ORDER BY id DESC LIMIT 5;
SELECT id FROM posts WHERE user_id = :user ORDER BY created_at DESC LIMIT 1;
SELECT id FROM posts WHERE forum_id IN (:forum, 3, 4) ORDER BY created_at DESC LIMIT :page;
SELECT id FROM posts WHERE user_id = ANY (:users) ORDER BY id DESC LIMIT :page;
SELECT id FROM posts ORDER BY created_at DESC, id DESC LIMIT :page;
SELECT id FROM posts ORDER BY score DESC, created_at LIMIT :page;
SELECT id FROM posts ORDER BY forum_id, created_at DESC LIMIT :page;
SELECT id FROM posts ORDER BY forum_id DESC, created_at LIMIT :page;
SELECT id FROM posts ORDER BY user_id, title, id LIMIT :page;
SELECT id FROM posts ORDER BY edited_at LIMIT :page;
SELECT id FROM posts WHERE edited_at IS NOT NULL ORDER BY edited_at DESC LIMIT :page;
SELECT id FROM users ORDER BY lower(email) LIMIT :page;
SELECT id, name FROM users ORDER BY 2 LIMIT :page;
SELECT id FROM users WHERE country = :country ORDER BY country, karma DESC LIMIT 3;
SELECT id FROM notifications WHERE user_id = :user ORDER BY id DESC LIMIT :page;
SELECT id FROM events ORDER BY created_at DESC LIMIT :page;
SELECT id FROM events ORDER BY id LIMIT :page;
SELECT id FROM posts ORDER BY id LIMIT :n + 1;
SELECT id FROM posts ORDER BY id LIMIT least(:n, 100);
SELECT id FROM posts ORDER BY id LIMIT (SELECT 10);
SELECT id FROM posts ORDER BY CASE WHEN true THEN id END LIMIT 5;
SELECT id FROM posts ORDER BY CASE WHEN :flag THEN id END, CASE WHEN NOT :flag THEN id END DESC, id LIMIT 5;

-- keyset pagination
SELECT id FROM posts WHERE id > :post ORDER BY id LIMIT :page;
SELECT id FROM posts WHERE id < :last AND status = 'published' ORDER BY id DESC LIMIT :page;
SELECT id FROM posts WHERE (created_at, id) < (:moment, :last) ORDER BY created_at DESC, id DESC LIMIT :page;
SELECT id FROM posts WHERE (created_at, id) > (:moment, :post) ORDER BY created_at, id LIMIT :page;
SELECT id FROM posts WHERE created_at < :moment OR (created_at = :moment AND id < :last) ORDER BY created_at DESC, id DESC LIMIT :page;
SELECT id FROM posts WHERE created_at <= :moment AND (created_at < :moment OR id < :last) ORDER BY created_at DESC, id DESC LIMIT :page;
SELECT * FROM votes WHERE (user_id, post_id) > (900, :post) ORDER BY user_id, post_id LIMIT :page;
SELECT * FROM follows WHERE (follower_id, followee_id) <= (:user, :other) ORDER BY follower_id DESC, followee_id DESC LIMIT :page;
SELECT id FROM comments WHERE post_id = :post AND created_at > '2020-01-01' ORDER BY created_at LIMIT :page;
SELECT id FROM comments WHERE (post_id, created_at) >= (3001, :moment) ORDER BY post_id, created_at LIMIT :page;
SELECT id FROM users WHERE name > :word ORDER BY name LIMIT :page;
SELECT id FROM posts WHERE created_at < (SELECT created_at FROM posts WHERE id = :last) ORDER BY created_at DESC LIMIT :page;
SELECT id FROM posts WHERE (score, id) < (SELECT score, id FROM posts WHERE id = :post) ORDER BY score DESC, id DESC LIMIT :page;
SELECT id FROM events WHERE (created_at, id) < (:moment, 0) ORDER BY created_at DESC, id DESC LIMIT :page;

-- pages of joins
SELECT p.id, u.name FROM posts p JOIN users u ON u.id = p.user_id ORDER BY p.created_at DESC LIMIT :page;
SELECT p.id, u.name FROM posts p JOIN users u ON u.id = p.user_id ORDER BY u.name, p.id LIMIT :page;
SELECT p.id FROM posts p JOIN users u ON u.id = p.user_id ORDER BY u.id, p.id LIMIT :page;
SELECT p.id FROM posts p JOIN users u ON u.id = p.user_id WHERE u.is_active AND p.status = 'published' ORDER BY p.score DESC LIMIT :page;
SELECT p.id, e.name FROM posts p LEFT JOIN users e ON e.id = p.editor_id ORDER BY p.id DESC LIMIT :page;
SELECT p.id FROM posts p LEFT JOIN users e ON e.id = p.editor_id WHERE e.id IS NULL OR e.is_active ORDER BY p.created_at DESC LIMIT :page;
SELECT p.id FROM posts p LEFT JOIN comments c ON c.post_id = p.id WHERE c.id IS NULL ORDER BY p.id LIMIT :page;
SELECT p.id, c.id FROM posts p LEFT JOIN comments c ON c.post_id = p.id ORDER BY p.id, c.id LIMIT :page;
SELECT c.id FROM comments c JOIN posts p ON p.id = c.post_id JOIN forums f ON f.id = p.forum_id WHERE NOT f.is_private ORDER BY c.created_at DESC LIMIT :page;
SELECT c.id FROM comments c JOIN posts p ON p.id = c.post_id WHERE p.user_id = :user ORDER BY c.created_at DESC LIMIT :page;
SELECT p.id FROM posts p JOIN follows f ON f.followee_id = p.user_id WHERE f.follower_id = :user ORDER BY p.created_at DESC LIMIT :page;
SELECT p.id FROM posts p LEFT JOIN votes v ON v.post_id = p.id AND v.user_id = :user LEFT JOIN users e ON e.id = p.editor_id WHERE v.value IS NULL ORDER BY p.score DESC LIMIT :page;
SELECT p.* FROM posts p JOIN (SELECT id FROM posts ORDER BY created_at DESC LIMIT 10 OFFSET :n) page USING (id);
SELECT p.id, c.id FROM (SELECT * FROM posts ORDER BY score DESC LIMIT :page) p LEFT JOIN comments c ON c.post_id = p.id;
SELECT p.id, (SELECT count(*) FROM comments WHERE post_id = p.id) FROM posts p ORDER BY p.created_at DESC LIMIT :page;
SELECT u.id, (SELECT max(created_at) FROM posts WHERE user_id = u.id) FROM users u ORDER BY u.karma DESC, u.id LIMIT 5;
SELECT id FROM posts p WHERE EXISTS (SELECT FROM comments WHERE post_id = p.id) ORDER BY created_at DESC LIMIT :page;
SELECT id FROM posts p WHERE NOT EXISTS (SELECT FROM votes WHERE post_id = p.id AND user_id = :user) ORDER BY id DESC LIMIT :page;

-- LIMIT over groups
SELECT user_id, count(*) FROM posts GROUP BY user_id ORDER BY user_id LIMIT :page;
SELECT user_id, sum(score) FROM posts WHERE user_id > :user GROUP BY 1 ORDER BY 1 LIMIT :page;
SELECT post_id, max(created_at) FROM comments GROUP BY post_id ORDER BY post_id DESC LIMIT 5;
SELECT post_id FROM comments GROUP BY post_id HAVING count(*) > 1 ORDER BY post_id LIMIT 5;
SELECT p.id, count(c.id) FROM posts p LEFT JOIN comments c ON c.post_id = p.id GROUP BY p.id ORDER BY p.id LIMIT :page;
SELECT p.id, p.title, count(v.value) FROM posts p LEFT JOIN votes v ON v.post_id = p.id GROUP BY p.id ORDER BY p.id DESC LIMIT :page;
SELECT u.name, count(*) FROM users u JOIN posts p ON p.user_id = u.id GROUP BY u.name ORDER BY u.name LIMIT :page;
SELECT (created_at AT TIME ZONE 'UTC')::date, count(*) FROM posts GROUP BY 1 ORDER BY 1 DESC LIMIT 3;
SELECT user_id, status, count(*) FROM posts GROUP BY user_id, status ORDER BY user_id, status LIMIT :page;
SELECT DISTINCT user_id FROM posts ORDER BY user_id LIMIT :page;
SELECT DISTINCT p.id, p.title FROM posts p JOIN comments c ON c.post_id = p.id ORDER BY p.id LIMIT :page;
SELECT DISTINCT p.created_at, p.id FROM posts p LEFT JOIN votes v ON v.post_id = p.id ORDER BY p.created_at DESC, p.id LIMIT :page;
SELECT DISTINCT ON (post_id) post_id, id FROM comments ORDER BY post_id, created_at LIMIT :page;
SELECT DISTINCT ON (forum_id) forum_id, id FROM posts ORDER BY forum_id, created_at DESC LIMIT 3;
SELECT DISTINCT ON (user_id) user_id, id FROM posts ORDER BY user_id, score DESC LIMIT :page;

-- LIMIT over sets
SELECT id, created_at FROM posts UNION ALL SELECT id, created_at FROM comments ORDER BY created_at DESC, id LIMIT :page;
SELECT id FROM posts UNION ALL SELECT id FROM comments ORDER BY id LIMIT :page;
SELECT kind, id FROM activity ORDER BY created_at DESC LIMIT 10;
SELECT kind, id FROM activity WHERE created_at < :moment ORDER BY created_at DESC, kind LIMIT :page;
(SELECT id FROM posts ORDER BY id DESC LIMIT 5) UNION (SELECT post_id FROM comments ORDER BY created_at DESC LIMIT 5);
(SELECT id FROM posts WHERE id < :post ORDER BY id DESC LIMIT 1) UNION ALL (SELECT id FROM posts WHERE id > :post ORDER BY id LIMIT 1);
SELECT count(*) FROM (SELECT id FROM posts UNION ALL SELECT id FROM comments LIMIT 10) s;
SELECT 1 FROM posts WHERE id = :post UNION ALL SELECT 1 FROM comments WHERE score = 3 LIMIT 1;
SELECT id FROM posts WHERE user_id = :user UNION SELECT post_id FROM votes WHERE user_id = :user ORDER BY 1 LIMIT 5;
SELECT a.id, u.name FROM activity a JOIN users u ON u.id = a.user_id ORDER BY a.created_at DESC LIMIT 10;

-- LIMIT over subqueries and windows
SELECT count(*) FROM (SELECT 1 FROM posts WHERE status = 'published' LIMIT 50) s;
SELECT * FROM (SELECT id, created_at FROM posts ORDER BY created_at DESC LIMIT :page) s ORDER BY created_at;
SELECT * FROM (SELECT id, title FROM posts ORDER BY id) s LIMIT :page;
WITH latest AS (SELECT id, created_at FROM posts WHERE deleted_at IS NULL) SELECT id FROM latest ORDER BY created_at DESC LIMIT :page;
SELECT id, row_number() OVER (ORDER BY score DESC) FROM posts ORDER BY score DESC LIMIT :page;
SELECT id, lag(id) OVER (ORDER BY id) FROM posts ORDER BY id LIMIT :page;
SELECT id, sum(views) OVER (ORDER BY created_at) FROM posts ORDER BY created_at LIMIT :page;
SELECT id FROM (SELECT id, row_number() OVER (ORDER BY created_at DESC) AS n FROM posts) s WHERE n <= :n;
SELECT id FROM (SELECT id, row_number() OVER (ORDER BY id) AS n FROM posts) s WHERE n BETWEEN 11 AND 20;
SELECT id FROM (SELECT id, rank() OVER (ORDER BY score DESC) AS n FROM posts) s WHERE n = 1;
SELECT id, count(*) OVER () FROM posts WHERE forum_id = :forum ORDER BY id LIMIT 5;
SELECT id, unnest(tags) FROM posts ORDER BY id LIMIT :page;
