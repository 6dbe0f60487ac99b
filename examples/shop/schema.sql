-- This runs at each deploy and each boot, so every statement must be safe to repeat.
SET client_min_messages = warning;
CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY);
