-- Written by a language model, for the tables of ../forum.py.

-- casts
SELECT id FROM posts WHERE legacy_id::int = :legacy;
SELECT id FROM posts WHERE CAST(legacy_id AS integer) IN (:legacy, 100003);
SELECT id FROM posts WHERE legacy_id::int BETWEEN :legacy AND :legacy + 5;
SELECT id FROM posts ORDER BY legacy_id::int DESC LIMIT :page;
SELECT max(legacy_id::int) FROM posts;
SELECT id FROM posts WHERE (created_at AT TIME ZONE 'UTC')::date = :day;
SELECT id FROM posts WHERE date(created_at AT TIME ZONE 'UTC') = :day;
SELECT id FROM posts WHERE (created_at AT TIME ZONE 'UTC')::date > :day + 8;
SELECT id FROM users WHERE name::text = :word;
SELECT id FROM posts WHERE slug::varchar = :slug;
SELECT id FROM posts WHERE slug = :slug::varchar(40);
SELECT id FROM posts WHERE id::bigint = :post;
SELECT id FROM users WHERE id = :post;
SELECT id FROM posts WHERE id = :user::smallint;
SELECT id FROM posts WHERE id = (:post::text)::bigint;
SELECT id FROM jobs WHERE cost = :n;
SELECT token FROM sessions WHERE token = (:token::text)::uuid;
SELECT token FROM sessions WHERE expires_at BETWEEN :day AND :day + 1;
SELECT id FROM posts WHERE created_at = :moment::timestamp;
SELECT id FROM users WHERE country = 'BX' AND karma = :n;
SELECT p.id FROM users u JOIN posts p ON p.legacy_id::int = u.id + 100000 WHERE u.id = :user;

-- patterns
SELECT id FROM posts WHERE slug LIKE :prefix;
SELECT id FROM posts WHERE slug LIKE :slug;
SELECT id FROM posts WHERE slug LIKE :slug || '%';
SELECT id FROM posts WHERE slug LIKE 'post-001_';
SELECT id FROM posts WHERE slug LIKE 'post!-001%' ESCAPE '!';
SELECT id FROM posts WHERE slug LIKE :prefix ESCAPE '\';
SELECT id FROM posts WHERE slug ~ '^post-001';
SELECT id FROM posts WHERE slug ~ ('^' || :slug);
SELECT id FROM posts WHERE slug ~ '^post-001[0-4]$';
SELECT id FROM posts WHERE slug SIMILAR TO 'post-001%';
SELECT id FROM posts WHERE slug SIMILAR TO :prefix;
SELECT id FROM posts WHERE slug SIMILAR TO 'post-002(1|2|3)';
SELECT id FROM posts WHERE starts_with(slug, :slug);
SELECT id FROM posts WHERE slug ^@ 'post-003';
SELECT id FROM posts WHERE slug LIKE :prefix OR slug LIKE 'post-009%';
SELECT id FROM users WHERE lower(email) LIKE 'user12%';
SELECT id FROM users WHERE name LIKE left(:word, 4) || '%';
SELECT slug FROM posts WHERE slug LIKE :prefix ORDER BY slug LIMIT 5;

-- trigrams
SELECT id FROM posts WHERE title ILIKE :infix;
SELECT id FROM posts WHERE title LIKE '%' || :word || '%';
SELECT id FROM posts WHERE title ILIKE concat('%', :word, '%') AND user_id < 100;
SELECT id FROM posts WHERE title ~* :word;
SELECT id FROM posts WHERE title % :word;
SELECT id FROM posts WHERE :word <% title;
SELECT id FROM posts WHERE title = :word;
SELECT id FROM posts WHERE title SIMILAR TO :infix;
SELECT id FROM posts WHERE title ILIKE ANY (ARRAY[:infix, '%zzzz%']);
SELECT id FROM users WHERE name ILIKE :word || '%' ORDER BY name LIMIT 10;
SELECT id FROM posts WHERE title % :word ORDER BY similarity(title, :word) DESC, id LIMIT 5;
SELECT id FROM posts WHERE title ILIKE :infix AND status = :status ORDER BY created_at DESC LIMIT :page;

-- text search
SELECT id FROM posts WHERE to_tsvector('simple', title) @@ to_tsquery('simple', :word);
SELECT id FROM posts WHERE to_tsvector('simple', title) @@ websearch_to_tsquery('simple', :word || ' or nothing');
SELECT id FROM posts WHERE to_tsvector('simple', title) @@ to_tsquery('simple', left(:word, 4) || ':*');
SELECT id FROM posts WHERE plainto_tsquery('simple', :word) @@ to_tsvector('simple', title) AND deleted_at IS NULL;
SELECT id FROM posts, plainto_tsquery('simple', :word) q WHERE to_tsvector('simple', title) @@ q ORDER BY ts_rank(to_tsvector('simple', title), q) DESC, id LIMIT 10;
WITH q AS (SELECT plainto_tsquery('simple', :word) AS query) SELECT id FROM posts, q WHERE to_tsvector('simple', title) @@ q.query;
SELECT p.id, u.name FROM posts p JOIN users u ON u.id = p.user_id WHERE to_tsvector('simple', p.title) @@ phraseto_tsquery('simple', :word);
SELECT id FROM posts WHERE to_tsvector('simple', title) @@ plainto_tsquery('simple', :word) OR slug = :slug;

-- jsonb
SELECT id FROM posts WHERE meta @> :ref;
SELECT id FROM posts WHERE :ref <@ meta;
SELECT id FROM posts WHERE meta @> jsonb_build_object('ref', :n);
SELECT id FROM posts WHERE meta @? '$.ref ? (@ == 12)';
SELECT id FROM posts WHERE meta @@ '$.ref == 12';
SELECT id FROM posts WHERE meta @> ANY (ARRAY[:ref, '{"ref": 3}']);
SELECT id FROM posts WHERE meta @> :ref ORDER BY id DESC LIMIT 1;
SELECT token FROM sessions WHERE data ->> 'device' = :device;
SELECT token FROM sessions WHERE data ->> 'device' IN (:device, 'device-1');
SELECT token FROM sessions WHERE (data ->> 'device') IS NULL;
SELECT p.id FROM users u JOIN posts p ON p.user_id = u.id WHERE u.profile @> :team;
SELECT p.id FROM users u JOIN posts p ON p.meta @> jsonb_build_object('ref', u.id) WHERE u.id = :user;

-- arrays
SELECT id FROM posts WHERE tags @> ARRAY[:tag];
SELECT id FROM posts WHERE tags && ARRAY[:tag, 'tag-2'];
SELECT id FROM posts WHERE ARRAY[:tag] <@ tags;
SELECT id FROM posts WHERE tags = ARRAY[:tag];
SELECT id FROM posts WHERE tags && string_to_array(:tag || ',tag-5', ',');
SELECT id FROM posts WHERE tags && (SELECT tags FROM posts WHERE id = :post) AND id <> :post;
SELECT b.id FROM posts a JOIN posts b ON b.tags && a.tags WHERE a.id = :post;
SELECT t, count(*) FROM posts, unnest(tags) t WHERE user_id = :user GROUP BY t;
SELECT id FROM posts WHERE tags @> ARRAY[:tag] ORDER BY created_at DESC LIMIT :page;

-- ranges and networks
SELECT token FROM sessions WHERE valid @> :moment;
SELECT token FROM sessions WHERE :moment <@ valid;
SELECT token FROM sessions WHERE valid && tstzrange(:moment, :moment + interval '1 hour') AND user_id < 990;
SELECT token FROM sessions WHERE valid >> tstzrange('2020-01-01', :recent) AND user_id > 900;
SELECT b.token FROM sessions a JOIN sessions b ON a.valid && b.valid WHERE a.token = :token;
SELECT s.token FROM posts p JOIN sessions s ON s.valid @> p.created_at WHERE p.id = :last;
SELECT token FROM sessions WHERE address << :network;
SELECT token FROM sessions WHERE :network >>= address;
SELECT token FROM sessions WHERE address = host(:network)::inet;
SELECT DISTINCT user_id FROM sessions WHERE address IN (SELECT address FROM sessions WHERE user_id = :user);
