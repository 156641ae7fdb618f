-- A service that hosts sites. Each site has a tree of pages, repositories with tickets, and rooms to book.
-- Keys and indexes are those that the frameworks make: one index for each foreign key, and a few that were added for a page of the application.

CREATE TABLE site (id int PRIMARY KEY, hostname text NOT NULL, plan text NOT NULL, created_at timestamptz NOT NULL);
CREATE TABLE person (
    id uuid PRIMARY KEY, email varchar(254) NOT NULL, name varchar(150) NOT NULL, is_active boolean NOT NULL,
    last_login timestamptz, preferences jsonb NOT NULL
);
CREATE TABLE team (id int PRIMARY KEY, site_id int NOT NULL, name varchar(150) NOT NULL);
CREATE TABLE team_member (id bigint PRIMARY KEY, team_id int NOT NULL, person_id uuid NOT NULL);
CREATE TABLE locale (id int PRIMARY KEY, code varchar(10) NOT NULL);

-- Pages, as Django lays them out. A path has four characters for each level; an article is a page with more columns.
CREATE TABLE page (
    id int PRIMARY KEY, site_id int NOT NULL, path varchar(255) COLLATE "C" NOT NULL, depth int NOT NULL, title varchar(255) NOT NULL,
    slug varchar(255) NOT NULL, live boolean NOT NULL, in_menu boolean NOT NULL, locale_id int NOT NULL, translation_key uuid NOT NULL,
    owner_id uuid, published_at timestamptz, deleted_at timestamptz
);
CREATE TABLE article (page_id int PRIMARY KEY, intro text NOT NULL, body jsonb NOT NULL, reading_minutes int NOT NULL);
CREATE TABLE revision (
    id int PRIMARY KEY, content_type_id int NOT NULL, object_id varchar(255) NOT NULL, author_id uuid,
    created_at timestamptz NOT NULL, go_live_at timestamptz, content jsonb NOT NULL
);
CREATE TABLE page_permission (id int PRIMARY KEY, team_id int NOT NULL, page_id int NOT NULL, action varchar(20) NOT NULL);
CREATE TABLE label (id int PRIMARY KEY, site_id int NOT NULL, name varchar(100) NOT NULL);
CREATE TABLE page_label (id int PRIMARY KEY, page_id int NOT NULL, label_id int NOT NULL);

-- Tickets, as Rails lays them out with the site as the first column of each key.
CREATE TABLE repository (
    site_id int, id int, name text NOT NULL, private boolean NOT NULL, owner_id uuid NOT NULL, tickets_count int NOT NULL,
    updated_at timestamp NOT NULL, PRIMARY KEY (site_id, id)
);
CREATE TABLE ticket (
    site_id int, id int, repository_id int NOT NULL, number int NOT NULL, title text NOT NULL, body text NOT NULL, state text NOT NULL,
    priority smallint NOT NULL, author_id uuid NOT NULL, parent_id int, keywords text[] NOT NULL, created_at timestamp NOT NULL,
    updated_at timestamp NOT NULL, deleted_at timestamp, PRIMARY KEY (site_id, id)
);
CREATE TABLE assignment (site_id int, ticket_id int, person_id uuid, PRIMARY KEY (site_id, ticket_id, person_id));
CREATE TABLE note (
    site_id int, id int, ticket_id int NOT NULL, author_id uuid NOT NULL, body text NOT NULL, created_at timestamp NOT NULL,
    PRIMARY KEY (site_id, id)
);
CREATE TABLE watch (person_id uuid, site_id int, repository_id int, PRIMARY KEY (person_id, site_id, repository_id));

-- Bookings, as Prisma lays them out.
CREATE TYPE booking_status AS ENUM ('held', 'confirmed', 'cancelled');
CREATE TABLE room (id uuid PRIMARY KEY, site_id int NOT NULL, name text NOT NULL, seats int NOT NULL);
CREATE TABLE booking (
    id uuid PRIMARY KEY, room_id uuid NOT NULL, person_id uuid NOT NULL, starts_at timestamptz NOT NULL, ends_at timestamptz NOT NULL,
    status booking_status NOT NULL, price numeric(10, 2) NOT NULL
);

CREATE TABLE audit (
    id bigint, at timestamptz, site_id int NOT NULL, person_id uuid NOT NULL, action text NOT NULL, page_id int NOT NULL,
    details jsonb NOT NULL, PRIMARY KEY (id, at)
) PARTITION BY RANGE (at);
CREATE TABLE audit_1 PARTITION OF audit FOR VALUES FROM ('2025-01-01Z') TO ('2025-04-01Z');
CREATE TABLE audit_2 PARTITION OF audit FOR VALUES FROM ('2025-04-01Z') TO ('2025-07-01Z');
CREATE TABLE audit_3 PARTITION OF audit FOR VALUES FROM ('2025-07-01Z') TO ('2025-10-01Z');
CREATE TABLE audit_4 PARTITION OF audit FOR VALUES FROM ('2025-10-01Z') TO ('2026-01-01Z');

CREATE VIEW public_page AS
    SELECT page.id, page.site_id, page.path, page.title, page.published_at, locale.code AS language, person.name AS owner
    FROM page JOIN locale ON locale.id = page.locale_id LEFT JOIN person ON person.id = page.owner_id
    WHERE page.live AND page.deleted_at IS NULL;
CREATE VIEW ticket_summary AS
    SELECT t.site_id, t.id, t.repository_id, t.title, t.state, count(n.id) AS notes, max(n.created_at) AS last_note_at
    FROM ticket t LEFT JOIN note n ON n.site_id = t.site_id AND n.ticket_id = t.id
    GROUP BY t.site_id, t.id;
CREATE VIEW contribution AS
    SELECT 'ticket' AS kind, site_id, id, author_id, created_at FROM ticket WHERE deleted_at IS NULL
    UNION ALL
    SELECT 'note', site_id, id, author_id, created_at FROM note;

-- The rows are loaded here.

CREATE UNIQUE INDEX ON site (hostname);
CREATE UNIQUE INDEX ON person (upper(email));
CREATE INDEX ON team (site_id);
CREATE UNIQUE INDEX ON team_member (team_id, person_id);
CREATE INDEX ON team_member (person_id);
CREATE UNIQUE INDEX ON page (path);
CREATE UNIQUE INDEX ON page (translation_key, locale_id);
CREATE INDEX ON page (site_id);
CREATE INDEX ON page (locale_id);
CREATE INDEX ON page (slug);
CREATE INDEX ON page (owner_id);
CREATE INDEX ON page (published_at);
CREATE INDEX ON revision (content_type_id, object_id);
CREATE INDEX ON revision (author_id);
CREATE INDEX ON revision (go_live_at);
CREATE INDEX ON page_permission (team_id);
CREATE INDEX ON page_permission (page_id);
CREATE UNIQUE INDEX ON label (site_id, name);
CREATE INDEX ON page_label (page_id);
CREATE INDEX ON page_label (label_id);
CREATE UNIQUE INDEX ON repository (site_id, lower(name));
CREATE UNIQUE INDEX ON ticket (site_id, repository_id, number);
CREATE INDEX ON ticket (site_id, repository_id, updated_at) WHERE deleted_at IS NULL;
CREATE INDEX ON ticket (site_id, parent_id) WHERE parent_id IS NOT NULL;
CREATE INDEX ON ticket (author_id, created_at);
CREATE INDEX ON ticket USING gin (keywords);
CREATE INDEX ON assignment (person_id);
CREATE INDEX ON note (site_id, ticket_id, created_at);
CREATE INDEX ON note (author_id, created_at);
CREATE INDEX ON watch (site_id, repository_id);
CREATE INDEX ON room (site_id);
CREATE INDEX ON booking (room_id, starts_at);
CREATE INDEX ON booking (person_id);
CREATE INDEX ON booking (status);
CREATE INDEX ON audit (site_id, at);
CREATE INDEX ON audit (page_id);

ALTER TABLE team ADD FOREIGN KEY (site_id) REFERENCES site;
ALTER TABLE page ADD FOREIGN KEY (locale_id) REFERENCES locale DEFERRABLE INITIALLY DEFERRED;
ALTER TABLE page_permission ADD FOREIGN KEY (page_id) REFERENCES page DEFERRABLE INITIALLY DEFERRED;
ALTER TABLE label ADD FOREIGN KEY (site_id) REFERENCES site DEFERRABLE INITIALLY DEFERRED;
ALTER TABLE ticket ADD FOREIGN KEY (site_id, repository_id) REFERENCES repository;
ALTER TABLE assignment ADD FOREIGN KEY (site_id, ticket_id) REFERENCES ticket ON DELETE CASCADE;
ALTER TABLE booking ADD FOREIGN KEY (room_id) REFERENCES room;
