CREATE TABLE loan (book int REFERENCES book, path text DEFAULT '@extschema@');
INSERT INTO @extschema@.loan VALUES (0, current_setting('search_path'));
