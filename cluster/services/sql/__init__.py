"""SQL, search and views over logs (docs/how-to/analytics.md). It needs the extra `analytics`, and never runs in a node.

catalog → rows → segments → source → warehouse        what is stored, and how a query reads it
archiver, views with windows, telemetry               the work of the process `main`
engine                                                the repairs of DataFusion, for queries and views
"""
