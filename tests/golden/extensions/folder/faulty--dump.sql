SELECT pg_extension_config_dump('pg_class', '');
