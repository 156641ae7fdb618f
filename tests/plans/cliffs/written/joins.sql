-- Written by a language model, for the tables of ../forum.py.

-- joins by a key
SELECT p.title, u.name FROM posts p JOIN users u ON u.id = p.user_id WHERE p.id = :post;
SELECT p.title FROM posts p JOIN users u ON u.id = p.user_id WHERE u.name = :word;
SELECT p.title FROM posts p, users u WHERE u.id = p.user_id AND lower(u.email) = :email;
SELECT c.body FROM comments c JOIN posts p ON p.id = c.post_id WHERE p.slug = :slug;
SELECT c.body, u.name FROM comments c JOIN users u ON u.id = c.user_id WHERE c.post_id = :post ORDER BY c.created_at;
SELECT c.id FROM users u JOIN posts p ON p.user_id = u.id JOIN comments c ON c.post_id = p.id WHERE u.id = :user;
SELECT c.id FROM forums f JOIN posts p ON p.forum_id = f.id JOIN comments c ON c.post_id = p.id WHERE f.slug = :section;
SELECT v.value, c.id FROM votes v JOIN comments c USING (post_id) WHERE post_id = :post;
SELECT value FROM votes NATURAL JOIN (SELECT id AS post_id FROM posts WHERE slug = :slug) p;
SELECT p.id FROM follows f JOIN posts p ON p.user_id = f.followee_id WHERE f.follower_id = :user;
SELECT b.followee_id FROM follows a JOIN follows b ON b.follower_id = a.followee_id WHERE a.follower_id = :user;
SELECT a.followee_id FROM follows a JOIN follows b ON b.follower_id = a.followee_id AND b.followee_id = a.follower_id WHERE a.follower_id = :user;
SELECT r.id FROM comments c JOIN comments r ON r.parent_id = c.id WHERE c.user_id = :user;
SELECT u.name FROM sessions s JOIN users u ON u.id = s.user_id WHERE s.token = :token AND u.is_active;
SELECT n.id, p.title, a.name, f.slug FROM notifications n JOIN posts p ON p.id = n.post_id JOIN users a ON a.id = p.user_id JOIN forums f ON f.id = p.forum_id WHERE n.user_id = :user;
SELECT e.id FROM users u JOIN events e ON e.user_id = u.id WHERE u.name = :word;
SELECT p.id FROM posts p CROSS JOIN users u WHERE u.id = :user AND p.user_id = u.invited_by;
SELECT v2.user_id FROM votes v1 JOIN votes v2 ON v2.post_id = v1.post_id AND v2.user_id <> v1.user_id WHERE v1.user_id = :user;
SELECT c.id FROM users u JOIN follows w ON w.follower_id = u.id JOIN posts p ON p.user_id = w.followee_id JOIN forums f ON f.id = p.forum_id JOIN comments c ON c.post_id = p.id JOIN users a ON a.id = c.user_id LEFT JOIN votes v ON v.post_id = p.id AND v.user_id = u.id WHERE u.name = :word;

-- joins with one bound
SELECT p.id, u.name FROM posts p JOIN users u ON u.id = p.user_id WHERE p.id < :n;
SELECT p.id, u.name FROM posts p JOIN users u ON u.id = p.user_id WHERE p.id > :last;
SELECT p.id, u.name FROM posts p JOIN users u ON u.id = p.user_id WHERE u.id < :n;
SELECT p.id, u.name FROM posts p JOIN users u ON u.id = p.user_id WHERE p.created_at > :recent;
SELECT p.id, u.name FROM posts p JOIN users u ON u.id = p.user_id WHERE u.created_at > :recent;
SELECT c.id FROM posts p JOIN comments c ON c.post_id = p.id WHERE p.score > :high;
SELECT c.id FROM posts p JOIN comments c ON c.post_id = p.id WHERE c.created_at >= :recent;
SELECT c.id FROM posts p JOIN comments c ON c.post_id = p.id WHERE c.post_id <= :n;
SELECT c.id FROM posts p LEFT JOIN comments c ON c.post_id = p.id WHERE p.created_at < :early;
SELECT c.id FROM posts p JOIN comments c ON c.post_id = p.id WHERE p.created_at > now() - interval '7 days';
SELECT c.id FROM posts p JOIN comments c ON c.post_id = p.id WHERE p.id < :n AND c.created_at < :recent;
SELECT c.id FROM posts p JOIN comments c ON c.post_id = p.id WHERE p.id > :n AND c.created_at > :recent;
SELECT u.name, c.id FROM users u JOIN posts p ON p.user_id = u.id JOIN comments c ON c.post_id = p.id WHERE c.id < :n;
SELECT p.id FROM posts p JOIN users u ON u.id = p.user_id WHERE u.banned_at IS NOT NULL;
SELECT p.id FROM events e JOIN posts p ON p.user_id = e.user_id WHERE e.created_at > :recent;

-- joins with a state
SELECT c.id FROM posts p JOIN comments c ON c.post_id = p.id WHERE p.user_id = :user AND c.state = :state;
SELECT c.id FROM posts p JOIN comments c ON c.post_id = p.id WHERE p.forum_id = :forum AND c.state IN ('visible', 'hidden');
SELECT p.id FROM users u JOIN posts p ON p.user_id = u.id WHERE u.id BETWEEN :user AND :user + 5 AND p.status = :status;
SELECT p.id FROM comments c JOIN posts p ON p.id = c.post_id WHERE c.user_id = :user AND p.status <> :status;
SELECT p.id FROM posts p JOIN users u ON u.id = p.user_id WHERE p.forum_id = :forum AND u.role = :role;
SELECT n.id FROM posts p JOIN notifications n ON n.post_id = p.id WHERE p.user_id = :user AND n.kind = :kind AND n.read_at IS NULL;
SELECT p.id FROM votes v JOIN posts p ON p.id = v.post_id WHERE v.user_id = :user AND p.is_pinned = :flag;
SELECT p.id FROM jobs j JOIN posts p ON p.id = j.post_id WHERE j.state = 'waiting' AND j.queue = :queue;
SELECT p.id FROM posts p JOIN users u ON u.id = p.user_id WHERE p.forum_id = :forum AND (:user? IS NULL OR u.id = :user?);
SELECT c.id FROM posts p JOIN comments c ON c.post_id = p.id WHERE p.id = ANY (:posts) AND (:user? IS NULL OR c.user_id = :user?) AND (:state? IS NULL OR c.state = :state?);

-- outer joins
SELECT p.id, e.name FROM posts p LEFT JOIN users e ON e.id = p.editor_id WHERE p.user_id = :user;
SELECT p.id FROM posts p LEFT JOIN users e ON e.id = p.editor_id WHERE e.name = :word;
SELECT p.id, v.value FROM posts p LEFT JOIN votes v ON v.post_id = p.id AND v.user_id = :user WHERE p.forum_id = :forum;
SELECT p.id FROM posts p LEFT JOIN comments c ON c.post_id = p.id WHERE p.forum_id = :forum AND c.id IS NULL;
SELECT p.id FROM comments c RIGHT JOIN posts p ON c.post_id = p.id WHERE p.id = :post;
SELECT p.id, c.id FROM posts p FULL JOIN comments c ON c.post_id = p.id WHERE p.id = :post;
SELECT post_id FROM votes FULL JOIN notifications USING (post_id) WHERE post_id = :post;
SELECT u.id, c.id FROM users u LEFT JOIN posts p ON p.user_id = u.id LEFT JOIN comments c ON c.post_id = p.id WHERE u.id = :user;
SELECT u.id, c.id FROM users u LEFT JOIN (posts p JOIN comments c ON c.post_id = p.id) ON p.user_id = u.id WHERE u.id = :user;
SELECT u.id, c.id FROM users u LEFT JOIN (posts p JOIN comments c ON c.post_id = p.id) ON p.user_id = u.id WHERE u.name = :word;
SELECT u.id, c.id FROM users u LEFT JOIN (posts p LEFT JOIN comments c ON c.post_id = p.id) ON p.user_id = u.id WHERE u.id = ANY (:users);
SELECT u.id FROM users u LEFT JOIN posts p ON p.user_id = u.id LEFT JOIN comments c ON c.post_id = p.id WHERE c.id = :comment;
SELECT p.id, x.liked FROM posts p LEFT JOIN (SELECT post_id, true AS liked FROM votes WHERE value > 0) x ON x.post_id = p.id WHERE p.user_id = :user;
SELECT c.id FROM comments c LEFT JOIN comments later ON later.post_id = c.post_id AND later.created_at > c.created_at WHERE c.user_id = :user AND later.id IS NULL;
SELECT count(*) FROM forums f LEFT JOIN users u ON u.id = f.parent_id WHERE f.id < 100;
SELECT p.id FROM posts p LEFT JOIN users e ON e.id = p.editor_id AND e.is_active WHERE p.id = :post AND coalesce(e.role, 'member') = :role;
SELECT p.id, c.id FROM posts p LEFT JOIN comments c ON false WHERE p.id = :post;

-- OR in joins
SELECT p.id FROM users u JOIN posts p ON p.user_id = u.id OR p.editor_id = u.id WHERE u.id = :user;
SELECT p.id FROM users u JOIN posts p ON u.id IN (p.user_id, p.editor_id) WHERE u.name = :word;
SELECT u.id FROM posts p JOIN users u ON u.id IN (p.user_id, p.editor_id) WHERE p.id = :post;
SELECT f.followee_id FROM users u LEFT JOIN follows f ON f.follower_id = u.id OR f.followee_id = u.id WHERE u.id = :user;
SELECT p.id FROM posts p JOIN users u ON u.id = p.user_id WHERE (u.id = :user AND p.status = 'draft') OR (u.id = :other AND p.status = 'published');
SELECT p.id FROM posts p LEFT JOIN users e ON e.id = p.editor_id WHERE p.title ILIKE :infix OR (p.editor_id = :user AND e.is_active);
SELECT p.id FROM posts p JOIN forums f ON f.id = p.forum_id WHERE p.user_id = :user OR (p.tags && ARRAY[:tag] AND NOT f.is_private);
SELECT p.id FROM posts p JOIN users u ON u.id = p.user_id WHERE (lower(u.email) = :email AND p.score > 10) OR (u.profile @> :team AND p.views > 10);
SELECT p.id FROM posts p JOIN forums f ON f.id = p.forum_id WHERE p.forum_id = :forum AND (NOT f.is_private OR p.user_id = :user);
SELECT c.id FROM comments c JOIN posts p ON p.id = c.post_id WHERE (p.slug = :slug AND c.state = 'visible') OR (p.slug = :slug AND c.user_id = :user);

-- joins by expressions and inequalities
SELECT b.id FROM posts a JOIN posts b ON b.id = a.id + 1 WHERE a.user_id = :user;
SELECT b.id FROM posts a JOIN posts b ON b.id BETWEEN a.id - 2 AND a.id + 2 WHERE a.slug = :slug;
SELECT c.id FROM posts p JOIN comments c ON c.created_at >= p.created_at AND c.created_at < p.created_at + interval '3 hours' WHERE p.id = :post;
SELECT u.id FROM posts p JOIN users u ON u.id = coalesce(p.editor_id, p.user_id) WHERE p.forum_id = :forum;
SELECT u.id FROM posts p JOIN users u ON u.id = (p.meta ->> 'ref')::int WHERE p.user_id = :user;
SELECT b.id FROM users a JOIN users b ON lower(b.email) = lower(a.email) WHERE a.id = :user;
SELECT u.id FROM posts p JOIN users u ON u.name = p.title WHERE p.id = :post;
SELECT u.id FROM posts p JOIN users u ON u.id = ANY (ARRAY[p.user_id, p.editor_id]) WHERE p.id = :post;
SELECT u.id FROM posts p JOIN users u ON u.id = CASE WHEN p.status = 'draft' THEN p.user_id ELSE p.editor_id END WHERE p.forum_id = :forum;
SELECT p.id FROM users u JOIN posts p ON p.title ILIKE '%' || u.name || '%' WHERE u.id = :user;
SELECT b.id FROM posts a JOIN posts b ON b.score > a.score + 3900 WHERE a.id = 2;

-- joins with lists of values
SELECT p.id FROM unnest(:posts) WITH ORDINALITY w (id, n) JOIN posts p USING (id) ORDER BY n;
SELECT w.id, p.title FROM unnest(:posts) w (id) LEFT JOIN posts p ON p.id = w.id;
SELECT v.value FROM unnest(:users, :posts) w (u, p) JOIN votes v ON v.user_id = w.u AND v.post_id = w.p;
SELECT p.id FROM (VALUES (:slug), ('post-0003')) w (slug) JOIN posts p USING (slug);
SELECT p.id FROM jsonb_to_recordset('[{"id": 4}, {"id": 9}]') w (id bigint) JOIN posts p USING (id);
SELECT g, p.id FROM generate_series(:n, :n + 9) g LEFT JOIN posts p ON p.id = g;
SELECT d, count(p.id) FROM generate_series(:moment, :moment + interval '2 days', '1 day') d LEFT JOIN posts p ON p.created_at >= d AND p.created_at < d + interval '1 day' GROUP BY d;
SELECT p.id FROM (SELECT :user AS id) me JOIN posts p ON p.user_id = me.id;
SELECT p.id FROM regexp_split_to_table(:slug || ' post-0002', ' ') s JOIN posts p ON p.slug = s;

-- LATERAL
SELECT u.id, p.id FROM users u, LATERAL (SELECT id FROM posts WHERE user_id = u.id ORDER BY created_at DESC LIMIT 3) p WHERE u.id = ANY (:users);
SELECT f.id, p.id FROM forums f LEFT JOIN LATERAL (SELECT id FROM posts WHERE forum_id = f.id ORDER BY created_at DESC LIMIT 1) p ON true WHERE f.parent_id = :forum;
SELECT p.id, s.n FROM posts p CROSS JOIN LATERAL (SELECT count(*) AS n FROM comments WHERE post_id = p.id) s WHERE p.user_id = :user;
SELECT p.id, s.list FROM posts p LEFT JOIN LATERAL (SELECT json_agg(c.body ORDER BY c.id) AS list FROM comments c WHERE c.post_id = p.id) s ON true ORDER BY p.id DESC LIMIT :page;
SELECT p.id, x.id FROM posts p, LATERAL (SELECT id FROM posts WHERE created_at < p.created_at ORDER BY created_at DESC LIMIT 1) x WHERE p.id = :post;
SELECT u.id, a.id FROM users u, LATERAL (SELECT id FROM posts WHERE user_id = u.id UNION ALL SELECT id FROM comments WHERE user_id = u.id) a WHERE u.name = :word;
SELECT p.id, k.key FROM posts p, jsonb_each(p.meta) k WHERE p.forum_id = :forum;
SELECT x.id FROM follows f, LATERAL (SELECT id, created_at FROM posts WHERE user_id = f.followee_id ORDER BY created_at DESC LIMIT 5) x WHERE f.follower_id = :user ORDER BY x.created_at DESC LIMIT 5;
SELECT u.id, e.id FROM users u LEFT JOIN LATERAL (SELECT id FROM events WHERE user_id = u.id ORDER BY created_at DESC LIMIT 1) e ON true WHERE u.invited_by = :user;
