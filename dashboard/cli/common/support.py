from dashboard.cli.common.output import print_json, note
from dashboard.cli.common.clusters import ASK_S, attach, only_cluster, why_no_quorum
from dashboard.cli.common.options import setting_option, node_options, cluster_option, on_option, json_option, mode_option, yes_option, confirm_removal
from dashboard.cli.common.running import State, run
from dashboard.cli.common.commands import CONTEXT, LazyVerb, path_of, LazyGroup, SECONDS_MAX, WHOLE_MAX, NODE_ARGUMENTS, Verb, verb
