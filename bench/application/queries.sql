-- Each block is one step of the application, in the shape that the named framework gives it. parameters.py has the values.
-- A block that returns several rows orders them fully, or not at all.

-- Django: the page tree

-- name: page_by_slug
SELECT page.* FROM page
WHERE page.depth = :depth AND page.path::text LIKE :below_parent AND page.slug = :slug LIMIT 21;

-- name: page_ancestors
SELECT page.* FROM page WHERE page.path IN (:ancestors) ORDER BY page.depth ASC;

-- name: page_menu
SELECT page.* FROM page
WHERE page.depth = :depth AND page.path::text LIKE :below_parent AND page.live AND page.in_menu AND page.deleted_at IS NULL
ORDER BY page.path ASC;

-- name: page_next_sibling
SELECT page.* FROM page
WHERE page.depth = :depth AND page.path::text LIKE :below_parent AND page.path > :path ORDER BY page.path ASC LIMIT 1;

-- name: page_descendant_count
SELECT COUNT(*) AS "__count" FROM page WHERE page.path::text LIKE :below_section AND page.depth >= 2 AND NOT (page.id = :page);

-- name: page_translations
SELECT page.*, locale.* FROM page INNER JOIN locale ON (page.locale_id = locale.id)
WHERE page.translation_key = :translation_key AND NOT (page.id = :page) ORDER BY locale.code ASC;

-- name: page_untranslated
SELECT page.id, page.title FROM page
WHERE page.site_id = :site AND page.locale_id = 1 AND page.live AND NOT EXISTS(
    SELECT 1 AS a FROM page U0 WHERE U0.locale_id = 2 AND U0.translation_key = (page.translation_key) LIMIT 1)
ORDER BY page.path ASC LIMIT 20;

-- name: page_in_bulk
SELECT page.*, article.* FROM article INNER JOIN page ON (article.page_id = page.id) WHERE article.page_id IN (:many_pages);

-- name: page_search_in_site
SELECT page.* FROM page
WHERE page.site_id = :site AND UPPER(page.title::text) LIKE UPPER('%' || :word || '%')
ORDER BY page.published_at DESC NULLS LAST, page.id DESC LIMIT 20;

-- name: article_index
SELECT page.*, article.*, person.name FROM article INNER JOIN page ON (article.page_id = page.id)
LEFT OUTER JOIN person ON (page.owner_id = person.id) INNER JOIN site ON (page.site_id = site.id)
WHERE site.hostname = :hostname AND page.live AND page.deleted_at IS NULL ORDER BY page.published_at DESC LIMIT 10 OFFSET 20;

-- name: article_archive_months
SELECT DISTINCT DATE_TRUNC('month', page.published_at AT TIME ZONE 'UTC') AS datetimefield
FROM article INNER JOIN page ON (article.page_id = page.id)
WHERE page.path::text LIKE :below_section AND page.published_at IS NOT NULL ORDER BY 1 DESC;

-- name: label_prefetch
SELECT (page_label.page_id) AS _prefetch_related_val_page_id, label.* FROM label
INNER JOIN page_label ON (label.id = page_label.label_id) WHERE page_label.page_id IN (:pages);

-- name: label_cloud
SELECT label.id, label.name, COUNT(page_label.page_id) AS uses FROM label
LEFT OUTER JOIN page_label ON (label.id = page_label.label_id) WHERE label.site_id = :site
GROUP BY label.id ORDER BY 3 DESC, label.name ASC LIMIT 10;

-- name: label_count_distinct
SELECT COUNT(*) FROM (
    SELECT DISTINCT page.id AS col1, page.path AS col2, page.title AS col3, page.published_at AS col4 FROM page
    INNER JOIN page_label ON (page.id = page_label.page_id) INNER JOIN label ON (page_label.label_id = label.id)
    WHERE label.site_id = :site AND label.name IN (:label, 'baril') AND page.live) subquery;

-- name: label_related_pages
SELECT page.id, page.title, COUNT(page_label.id) AS shared FROM page INNER JOIN page_label ON (page.id = page_label.page_id)
WHERE page_label.label_id IN (SELECT U0.label_id FROM page_label U0 WHERE U0.page_id = :page) AND NOT (page.id = :page)
GROUP BY page.id ORDER BY 3 DESC, page.id DESC LIMIT 5;

-- name: revision_history
SELECT revision.*, person.* FROM revision LEFT OUTER JOIN person ON (revision.author_id = person.id)
WHERE revision.content_type_id = 1 AND revision.object_id = :page_as_text ORDER BY revision.created_at DESC, revision.id DESC LIMIT 20;

-- name: revision_latest_of_each
SELECT DISTINCT ON (revision.object_id) revision.* FROM revision
WHERE revision.content_type_id = 1 AND revision.object_id IN (:pages_as_text) ORDER BY revision.object_id ASC, revision.created_at DESC;

-- name: revision_annotations
SELECT page.id, page.title,
    (SELECT U0.created_at FROM revision U0 WHERE U0.content_type_id = 1 AND U0.object_id = (page.id)::varchar
     ORDER BY U0.created_at DESC LIMIT 1) AS edited_at,
    EXISTS(SELECT 1 AS a FROM revision U0 WHERE U0.content_type_id = 1 AND U0.object_id = (page.id)::varchar
           AND U0.go_live_at IS NOT NULL LIMIT 1) AS scheduled
FROM page WHERE page.depth = :depth AND page.path::text LIKE :below_parent ORDER BY page.path ASC LIMIT 50;

-- name: revision_scheduled_pages
SELECT page.* FROM page WHERE page.id IN (
    SELECT (U0.object_id)::integer FROM revision U0 WHERE U0.content_type_id = 1 AND U0.go_live_at < :day) ORDER BY page.path ASC;

-- name: revision_recent_edits
SELECT revision.id, revision.object_id, revision.created_at FROM revision WHERE revision.id IN (
    SELECT MAX(U0.id) FROM revision U0 WHERE U0.author_id = :person AND U0.content_type_id = 1 GROUP BY U0.object_id)
ORDER BY revision.created_at DESC LIMIT 5;

-- Django: people and permissions

-- name: person_by_email
SELECT person.* FROM person WHERE UPPER(person.email::text) = UPPER(:email) LIMIT 21;

-- name: permission_of_person
SELECT page_permission.*, page.path FROM page_permission INNER JOIN team ON (page_permission.team_id = team.id)
INNER JOIN team_member ON (team.id = team_member.team_id) INNER JOIN page ON (page_permission.page_id = page.id)
WHERE team_member.person_id = :person;

-- name: permission_exists
SELECT 1 AS a FROM page_permission INNER JOIN page ON (page_permission.page_id = page.id)
WHERE page.path IN (:ancestors) AND page_permission.action = 'publish'
    AND page_permission.team_id IN (SELECT U1.team_id FROM team_member U1 WHERE U1.person_id = :person) LIMIT 1;

-- name: permission_editable_pages
SELECT page.* FROM page
WHERE (page.path::text LIKE :below_section OR page.owner_id = :person) AND page.deleted_at IS NULL AND NOT page.live
ORDER BY page.title ASC, page.id ASC LIMIT 20;

-- name: permission_people_to_notify
SELECT DISTINCT person.id, person.email FROM person INNER JOIN team_member ON (person.id = team_member.person_id)
INNER JOIN page_permission ON (team_member.team_id = page_permission.team_id) INNER JOIN page ON (page_permission.page_id = page.id)
WHERE page.path IN (:ancestors) AND person.is_active AND (person.preferences -> 'digest') = 'true'::jsonb;

-- Rails: tickets

-- name: ticket_by_number
SELECT ticket.* FROM ticket
WHERE ticket.deleted_at IS NULL AND ticket.site_id = :ticket_site AND ticket.repository_id = :repository AND ticket.number = :number LIMIT 1;

-- name: ticket_next_number
SELECT MAX(ticket.number) FROM ticket WHERE ticket.site_id = :ticket_site AND ticket.repository_id = :repository;

-- name: ticket_open_list
SELECT ticket.* FROM ticket
WHERE ticket.deleted_at IS NULL AND ticket.site_id = :ticket_site AND ticket.repository_id = :repository AND ticket.state = 'open'
ORDER BY ticket.updated_at DESC, ticket.id DESC LIMIT 30 OFFSET 0;

-- name: ticket_keyset
SELECT ticket.* FROM ticket
WHERE ticket.deleted_at IS NULL AND ticket.site_id = :ticket_site AND ticket.repository_id = :repository
    AND (ticket.updated_at < :updated_at OR ticket.updated_at = :updated_at AND ticket.id < :ticket)
ORDER BY ticket.updated_at DESC, ticket.id DESC LIMIT 30;

-- name: ticket_in_batches
SELECT ticket.site_id, ticket.id, ticket.state FROM ticket
WHERE (ticket.site_id > :ticket_site OR ticket.site_id = :ticket_site AND ticket.id > :ticket)
ORDER BY ticket.site_id ASC, ticket.id ASC LIMIT 200;

-- name: ticket_state_counts
SELECT COUNT(*) AS count_all, ticket.state AS ticket_state FROM ticket
WHERE ticket.deleted_at IS NULL AND ticket.site_id = :ticket_site AND ticket.repository_id = :repository GROUP BY ticket.state;

-- name: ticket_preload_assignments
SELECT assignment.* FROM assignment WHERE (:ticket_keys);

-- name: ticket_eager_load_ids
SELECT DISTINCT ticket.updated_at AS alias_0, ticket.site_id, ticket.id FROM ticket
LEFT OUTER JOIN assignment ON assignment.site_id = ticket.site_id AND assignment.ticket_id = ticket.id
LEFT OUTER JOIN person ON person.id = assignment.person_id
WHERE ticket.deleted_at IS NULL AND ticket.state = 'open' AND person.id = :person ORDER BY ticket.updated_at DESC LIMIT 20;

-- name: ticket_unassigned
SELECT ticket.* FROM ticket LEFT OUTER JOIN assignment ON assignment.site_id = ticket.site_id AND assignment.ticket_id = ticket.id
WHERE ticket.site_id = :ticket_site AND ticket.repository_id = :repository AND ticket.deleted_at IS NULL AND assignment.ticket_id IS NULL
ORDER BY ticket.number DESC LIMIT 20;

-- name: ticket_by_keyword
SELECT ticket.* FROM ticket WHERE ticket.site_id = :ticket_site AND ticket.keywords @> ARRAY[:word]::text[] AND ticket.deleted_at IS NULL
ORDER BY ticket.priority DESC, ticket.id DESC LIMIT 20;

-- SQLAlchemy: tickets

-- name: ticket_joined_load
SELECT anon_1.*, note_1.id, note_1.body, person_1.name FROM (
    SELECT ticket.site_id AS ticket_site_id, ticket.id AS ticket_id, ticket.title AS ticket_title, ticket.number AS ticket_number
    FROM ticket WHERE ticket.site_id = :ticket_site AND ticket.repository_id = :repository ORDER BY ticket.number DESC LIMIT 10) AS anon_1
LEFT OUTER JOIN (note AS note_1 JOIN person AS person_1 ON person_1.id = note_1.author_id)
    ON anon_1.ticket_site_id = note_1.site_id AND anon_1.ticket_id = note_1.ticket_id
ORDER BY anon_1.ticket_number DESC, note_1.id;

-- name: ticket_last_notes
SELECT anon_1.ticket_id, anon_1.id, anon_1.body FROM (
    SELECT note.*, row_number() OVER (PARTITION BY note.ticket_id ORDER BY note.created_at DESC) AS place
    FROM note WHERE note.site_id = :ticket_site AND note.ticket_id = ANY (:tickets)) AS anon_1
WHERE anon_1.place <= 3 ORDER BY anon_1.ticket_id, anon_1.place;

-- name: ticket_subtasks
WITH RECURSIVE tree(site_id, id, title, level) AS (
    SELECT ticket.site_id, ticket.id, ticket.title, 0 FROM ticket WHERE ticket.site_id = :ticket_site AND ticket.id = ANY (:tickets)
    UNION ALL
    SELECT child.site_id, child.id, child.title, tree.level + 1 FROM ticket AS child, tree
    WHERE child.site_id = tree.site_id AND child.parent_id = tree.id)
SELECT tree.id, tree.title, tree.level FROM tree;

-- name: ticket_summary_view
SELECT * FROM ticket_summary WHERE site_id = :ticket_site AND id = ANY (:tickets) ORDER BY notes DESC, id;

-- name: ticket_involving_person
SELECT count(*) AS count_1 FROM (
    SELECT ticket.* FROM ticket
    WHERE ticket.site_id = :ticket_site AND ticket.repository_id = :repository AND ticket.state = 'open' AND (ticket.author_id = :person OR (EXISTS (
        SELECT 1 FROM assignment WHERE assignment.site_id = ticket.site_id AND assignment.ticket_id = ticket.id AND assignment.person_id = :person)))
) AS anon_1;

-- name: feed_of_person
SELECT * FROM contribution WHERE author_id = :person ORDER BY created_at DESC LIMIT 20;

-- name: feed_of_three_kinds
(SELECT 'ticket' AS kind, ticket.id, ticket.created_at FROM ticket WHERE ticket.author_id = :person ORDER BY ticket.created_at DESC LIMIT 15)
UNION (SELECT 'note', note.id, note.created_at FROM note WHERE note.author_id = :person ORDER BY note.created_at DESC LIMIT 15)
UNION (SELECT 'page', page.id, page.published_at AT TIME ZONE 'UTC' FROM page WHERE page.owner_id = :person AND page.live
       ORDER BY page.published_at DESC LIMIT 15)
ORDER BY created_at DESC, kind LIMIT 15;

-- name: feed_of_watched
SELECT repository.name, latest.id, latest.title, latest.updated_at FROM watch
JOIN repository ON repository.site_id = watch.site_id AND repository.id = watch.repository_id
JOIN LATERAL (
    SELECT ticket.id, ticket.title, ticket.updated_at FROM ticket
    WHERE ticket.site_id = watch.site_id AND ticket.repository_id = watch.repository_id AND ticket.deleted_at IS NULL
    ORDER BY ticket.updated_at DESC LIMIT 2) AS latest ON true
WHERE watch.person_id = :person ORDER BY latest.updated_at DESC LIMIT 20;

-- Prisma: bookings

-- name: booking_overlap
SELECT booking.id FROM booking
WHERE (booking.room_id = :room AND booking.starts_at < :next_day AND booking.ends_at > :day
    AND booking.status <> CAST('cancelled'::text AS booking_status)) ORDER BY booking.starts_at DESC LIMIT 1 OFFSET 0;

-- name: booking_after_cursor
SELECT booking.id, booking.starts_at, booking.status::text, booking.price FROM booking
WHERE (booking.room_id = :room AND booking.starts_at >= (SELECT booking.starts_at FROM booking WHERE (booking.id) = (:booking)))
ORDER BY booking.starts_at ASC LIMIT 20 OFFSET 1;

-- name: booking_held_in_site
SELECT booking.id, booking.starts_at FROM booking LEFT JOIN room AS j0 ON (j0.id) = (booking.room_id)
WHERE (booking.status = CAST('held'::text AS booking_status) AND (j0.site_id = :site AND (j0.id IS NOT NULL)))
ORDER BY booking.starts_at ASC OFFSET 0;

-- name: booking_totals
SELECT SUM(booking.price), COUNT(*), booking.room_id FROM booking
WHERE (booking.room_id IN (:rooms) AND booking.starts_at >= :day) GROUP BY booking.room_id HAVING COUNT(*) > 1 OFFSET 0;

-- name: room_free
SELECT room.id, room.name FROM room
WHERE (room.site_id = :site AND room.seats >= 4 AND (room.id) NOT IN (
    SELECT t1.room_id FROM booking AS t1
    WHERE (t1.starts_at >= :day AND t1.starts_at < :next_day AND t1.room_id IS NOT NULL))) ORDER BY room.id ASC OFFSET 0;

-- name: room_with_relations
SELECT t0.id, t0.name, room_bookings.data FROM room AS t0 LEFT JOIN LATERAL (
    SELECT COALESCE(JSONB_AGG(data), '[]') AS data FROM (
        SELECT JSONB_BUILD_OBJECT('id', t2.id, 'price', t2.price, 'person', booking_person.data) AS data FROM (
            SELECT t1.* FROM booking AS t1 WHERE t0.id = t1.room_id AND t1.starts_at >= :day ORDER BY t1.starts_at ASC LIMIT 3) AS t2
        LEFT JOIN LATERAL (
            SELECT JSONB_BUILD_OBJECT('name', t4.name) AS data FROM person AS t4 WHERE t2.person_id = t4.id LIMIT 1) AS booking_person ON true
        ORDER BY t2.starts_at) AS t3) AS room_bookings ON true
WHERE t0.site_id = :site ORDER BY t0.id ASC LIMIT 10;

-- name: room_gaps
SELECT starts_at, starts_at - lag(ends_at) OVER w AS gap, sum(price) OVER w AS takings FROM booking
WHERE room_id = :room AND starts_at BETWEEN :day AND :next_week AND status = 'confirmed' WINDOW w AS (ORDER BY starts_at) ORDER BY starts_at;

-- PostgREST

-- name: rest_public_pages
WITH pgrst_source AS (
    SELECT public_page.id, public_page.title, public_page.owner FROM public_page
    WHERE public_page.site_id = :site AND public_page.language = 'de' ORDER BY public_page.published_at DESC LIMIT 20 OFFSET 0),
pgrst_source_count AS (SELECT 1 FROM public_page WHERE public_page.site_id = :site AND public_page.language = 'de')
SELECT (SELECT pg_catalog.count(*) FROM pgrst_source_count) AS total_result_set, pg_catalog.count(_postgrest_t) AS page_total,
    coalesce(json_agg(_postgrest_t), '[]') AS body, nullif(current_setting('response.status', true), '') AS response_status
FROM (SELECT * FROM pgrst_source) _postgrest_t;

-- name: rest_embedded_notes
WITH pgrst_source AS (
    SELECT ticket.number, ticket.title, row_to_json(ticket_person_1.*)::jsonb AS person, COALESCE(ticket_note_1.ticket_note_1, '[]') AS note
    FROM ticket
    LEFT JOIN LATERAL (SELECT person_1.name FROM person AS person_1 WHERE person_1.id = ticket.author_id) AS ticket_person_1 ON TRUE
    LEFT JOIN LATERAL (
        SELECT json_agg(ticket_note_1)::jsonb AS ticket_note_1 FROM (
            SELECT note_1.body, note_1.created_at FROM note AS note_1 WHERE note_1.site_id = ticket.site_id AND note_1.ticket_id = ticket.id
            ORDER BY note_1.created_at LIMIT 5) AS ticket_note_1) AS ticket_note_1 ON TRUE
    WHERE ticket.site_id = :ticket_site AND ticket.repository_id = :repository ORDER BY ticket.number DESC LIMIT 20 OFFSET 0)
SELECT null::bigint AS total_result_set, pg_catalog.count(_postgrest_t) AS page_total, coalesce(json_agg(_postgrest_t), '[]') AS body
FROM (SELECT * FROM pgrst_source) _postgrest_t;

-- The audit log, which has partitions

-- name: audit_newest
SELECT audit.*, person.name FROM audit INNER JOIN person ON (audit.person_id = person.id)
WHERE audit.site_id = :site ORDER BY audit.at DESC LIMIT 25;

-- name: audit_of_page
SELECT audit.* FROM audit WHERE audit.page_id = :page ORDER BY audit.at DESC;

-- name: audit_week
SELECT (audit.at AT TIME ZONE 'UTC')::date AS day, COUNT(DISTINCT audit.person_id) AS people,
    COUNT(audit.id) FILTER (WHERE (audit.details ->> 'source') = 'api') AS by_api
FROM audit WHERE audit.site_id = :site AND audit.at >= :day AND audit.at < :next_week GROUP BY 1 ORDER BY 1 ASC;

-- Writes

-- name: write_get_or_create
BEGIN;
SELECT label.* FROM label WHERE label.name = :slug AND label.site_id = :site LIMIT 21;
SAVEPOINT s1;
INSERT INTO label (id, site_id, name) VALUES (:new_id, :site, :slug) ON CONFLICT DO NOTHING RETURNING label.id;
RELEASE SAVEPOINT s1;
COMMIT;
DELETE FROM label WHERE label.id IN (:new_id);

-- name: write_bulk_update
UPDATE page SET title = (CASE :new_titles ELSE NULL END)::varchar(255) WHERE page.id IN (:pages);

-- name: write_toggle_children
UPDATE page SET in_menu = NOT page.in_menu WHERE page.id IN (
    SELECT U0.id FROM page U0 INNER JOIN article U1 ON (U0.id = U1.page_id)
    WHERE U0.path::text LIKE :below_parent AND U0.depth = :depth AND U1.reading_minutes > 18);

-- name: write_soft_delete
BEGIN;
SELECT ticket.* FROM ticket WHERE ticket.site_id = :ticket_site AND ticket.id = :ticket LIMIT 1 FOR UPDATE;
UPDATE ticket SET deleted_at = CASE WHEN deleted_at IS NULL THEN updated_at END WHERE ticket.site_id = :ticket_site AND ticket.id = :ticket;
UPDATE repository SET tickets_count = COALESCE(tickets_count, 0) - 1 WHERE repository.site_id = :ticket_site AND repository.id = :repository;
COMMIT;

-- name: write_insert_all
INSERT INTO watch (person_id, site_id, repository_id) VALUES :new_watches
ON CONFLICT (person_id, site_id, repository_id) DO NOTHING RETURNING site_id, repository_id;

-- name: write_prune_revisions
DELETE FROM revision WHERE revision.content_type_id = 1 AND revision.object_id = :page_as_text AND NOT (revision.id IN (
    SELECT U0.id FROM revision U0 WHERE U0.content_type_id = 1 AND U0.object_id = :page_as_text ORDER BY U0.created_at DESC LIMIT 1));
