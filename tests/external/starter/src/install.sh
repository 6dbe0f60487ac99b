#!/bin/sh
# Installs Node into ./node, and generates a project with its dependencies in ./shop. No install script runs.
#
# package-lock.json pins the generator, and shop-lock.json pins the project's dependencies. To renew either, run
# `npm install` with the options below and --omit-lockfile-registry-resolved, in a folder without a lock file.
set -eu

micromamba create --quiet --yes --always-copy --prefix "$PWD/node" --override-channels --channel conda-forge nodejs=26.10.0
PATH=$PWD/node/bin:$PATH

# The project's better-auth has peer dependencies whose newest versions conflict.
options="--include=dev --legacy-peer-deps --ignore-scripts --no-audit --no-fund --no-update-notifier"
npm ci $options

# The generator needs no network, and keeps a history in XDG_DATA_HOME.
XDG_DATA_HOME=$PWD/data unshare --net node_modules/.bin/create-better-t-stack create shop \
  --frontend react-router --backend hono --runtime node --api trpc --auth better-auth --payments none \
  --database sqlite --orm drizzle --db-setup none --addons turborepo --examples none \
  --web-deploy none --server-deploy none --package-manager npm --no-git --no-install --disable-analytics </dev/null

cp shop-lock.json shop/package-lock.json
cd shop
# This obeys the lock file too. `npm ci` would refuse it, because it lacks an optional package for macOS.
npm install --no-save $options
