"""The event loop of every process but the router (asyncio), with its timers and other sources of events."""
