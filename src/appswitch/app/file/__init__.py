"""From app.toml, Procfile and .env to a plan. Only `loader` and `naming` read the disk."""
