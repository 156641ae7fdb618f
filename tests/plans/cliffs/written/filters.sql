-- Written by a language model, for the tables of ../forum.py.

-- lookups by a key
SELECT * FROM users WHERE id = :user;
SELECT id, name FROM users WHERE name = :word;
SELECT 1 FROM users WHERE lower(email) = lower(:email) LIMIT 1;
SELECT * FROM posts WHERE slug = :slug AND deleted_at IS NULL;
SELECT * FROM sessions WHERE token = :token AND expires_at > '2024-01-01';
SELECT value FROM votes WHERE user_id = :user AND post_id = :post;
SELECT value FROM votes WHERE (user_id, post_id) = (:user, :post);
SELECT * FROM posts WHERE :post = id;
SELECT * FROM posts WHERE id = :post + 1;
SELECT * FROM posts WHERE id = abs(-(:post));
SELECT * FROM events WHERE id = :comment;

-- lists
SELECT id, title FROM posts WHERE id IN (:post, :post + 1, 7, 9);
SELECT id, title FROM posts WHERE id = ANY (:posts);
SELECT id FROM posts WHERE user_id = ANY (:users) AND status = :status;
SELECT id FROM posts WHERE id IN (SELECT unnest(:posts));
SELECT id FROM posts WHERE id IN (VALUES (:post), (12), (14));
SELECT id FROM posts WHERE id = ANY (string_to_array('4,5,' || :post, ',')::bigint[]);
SELECT id FROM posts WHERE id IN (:post, NULL);
SELECT * FROM votes WHERE (user_id, post_id) IN ((:user, :post), (5, 14), (6, 16));
SELECT * FROM votes WHERE user_id IN (:user, :other) AND post_id IN (:post, 30, 31);
SELECT id FROM users WHERE lower(email) IN (:email, 'user3@example.test');
SELECT id FROM users WHERE name IN (:word, 'nobody', 'root');
SELECT id FROM posts WHERE id = ANY (:posts) ORDER BY array_position(:posts, id);
SELECT id FROM posts WHERE id = ANY (:posts || ARRAY[3, 4]::bigint[]);
SELECT id FROM posts WHERE id IN (SELECT jsonb_array_elements_text('[3, 5, 8]')::bigint);
SELECT id FROM posts WHERE id = ANY ('{}'::bigint[]);
SELECT id FROM posts WHERE id < ANY (:posts);
SELECT id FROM posts WHERE id IN (SELECT generate_series(:post, :post + 5));
SELECT id FROM posts WHERE user_id = :user AND id <> ALL (:posts);

-- one bound
SELECT id FROM posts WHERE id < :n;
SELECT id FROM posts WHERE id > :last;
SELECT id FROM posts WHERE created_at > :recent;
SELECT id FROM posts WHERE created_at <= :early;
SELECT id FROM posts WHERE score >= :high AND status = :status;
SELECT id FROM posts WHERE NOT (id >= :n);
SELECT id FROM comments WHERE created_at >= :recent - interval '2 hours';
SELECT id FROM posts WHERE created_at > now() - interval '1 day';
SELECT id FROM posts WHERE created_at >= current_date;
SELECT token FROM sessions WHERE expires_at > :recent;
SELECT id FROM jobs WHERE cost < :amount;

-- two bounds
SELECT id FROM posts WHERE id BETWEEN :post AND :post + 10;
SELECT id FROM posts WHERE id BETWEEN SYMMETRIC :post + 10 AND :post;
SELECT id FROM posts WHERE created_at >= :day AND created_at < :day + 1;
SELECT id FROM posts WHERE created_at >= date_trunc('day', :moment) AND created_at < date_trunc('day', :moment) + interval '1 day';
SELECT id FROM posts WHERE id NOT BETWEEN :n AND :last;
SELECT id FROM posts WHERE forum_id = :forum AND created_at < :moment;
SELECT id FROM users WHERE country = :country AND karma BETWEEN 100 AND 300;
SELECT id FROM posts WHERE id > 5 AND id > :last AND id < 100000;
SELECT id FROM posts WHERE slug BETWEEN :slug AND :slug || 'z' AND user_id < 20;
SELECT id FROM events WHERE created_at BETWEEN :moment AND :moment + interval '6 hours';

-- NULL and truth values
SELECT id FROM users WHERE banned_at IS NOT NULL;
SELECT id FROM jobs WHERE locked_by IS NOT NULL;
SELECT id FROM users WHERE NOT (banned_at IS NULL);
SELECT id FROM notifications WHERE user_id = :user AND read_at IS NULL;
SELECT id FROM posts WHERE (id = :post) IS TRUE;
SELECT id FROM posts WHERE user_id = :user AND is_pinned = :flag;
SELECT id FROM posts WHERE 1 = 0;
SELECT id FROM posts WHERE 1 = 1 AND user_id = :user;
SELECT id FROM posts WHERE user_id = :user OR false;
SELECT id FROM posts WHERE :flag AND user_id = :user;
SELECT id FROM posts WHERE :n < 0 AND views = 3;
SELECT id FROM posts WHERE user_id IS NULL;
SELECT id FROM posts WHERE user_id = 3 AND user_id = :user;
SELECT * FROM posts LIMIT 0;

-- OR on one table
SELECT id FROM users WHERE name = :word OR lower(email) = :email;
SELECT id FROM posts WHERE user_id = :user OR editor_id = :user;
SELECT id FROM posts WHERE :user IN (user_id, editor_id);
SELECT * FROM follows WHERE follower_id = :user OR followee_id = :user;
SELECT * FROM follows WHERE (follower_id = :user AND followee_id = :other) OR (follower_id = :other AND followee_id = :user);
SELECT id FROM posts WHERE id < :n OR id > :last;
SELECT id FROM posts WHERE slug = :slug OR legacy_id::int = :legacy;
SELECT id FROM posts WHERE title ILIKE :infix OR tags @> ARRAY[:tag];
SELECT id FROM posts WHERE status = :status AND (user_id = :user OR forum_id = :forum);
SELECT id FROM posts WHERE (user_id = :user AND status = 'draft') OR (forum_id = :forum AND status = 'published');
SELECT id FROM users WHERE banned_at IS NOT NULL OR invited_by = :user;
SELECT id FROM comments WHERE id = :comment OR parent_id = :comment OR post_id = :post;
SELECT id FROM posts WHERE NOT (user_id <> :user AND forum_id <> :forum);

-- optional filters
SELECT id FROM posts WHERE forum_id = :forum AND (:user? IS NULL OR user_id = :user?);
SELECT id FROM posts WHERE (:user? IS NULL OR user_id = :user?) AND (:status? IS NULL OR status = :status?) ORDER BY id LIMIT :page;
SELECT id FROM posts WHERE (user_id = :user? OR :user? IS NULL) AND created_at > :recent;
SELECT id FROM posts WHERE user_id = coalesce(:user?, user_id) ORDER BY id DESC LIMIT :page;
SELECT id FROM posts WHERE CASE WHEN :forum? IS NULL THEN true ELSE forum_id = :forum? END ORDER BY created_at DESC LIMIT :page;
SELECT id FROM posts WHERE (:post? IS NULL OR id > :post?) ORDER BY id LIMIT :page;
SELECT id FROM posts WHERE (:moment? IS NULL OR created_at < :moment?) ORDER BY created_at DESC LIMIT :page;
SELECT id FROM posts WHERE (:slug = '' OR slug = :slug) AND deleted_at IS NULL;
SELECT id FROM posts WHERE (:user = 0 OR user_id = :user) AND (:forum = -1 OR forum_id <> :forum);
SELECT id FROM posts WHERE (cardinality(:posts) = 0 OR id = ANY (:posts));
SELECT id FROM posts WHERE (:posts? IS NULL OR id = ANY (:posts?)) AND user_id < 40;
SELECT id FROM comments WHERE (:post? IS NULL OR post_id = :post?) AND (:user? IS NULL OR user_id = :user?) AND id < 150;
SELECT id FROM posts WHERE id > coalesce(:last?, 0) ORDER BY id LIMIT :page;
SELECT id FROM posts WHERE (NOT :flag OR is_pinned) AND user_id = :user;
