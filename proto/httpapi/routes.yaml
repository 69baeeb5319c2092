# These are the routes of JSON over HTTP, which "muster ui" serves. The format is google.api.Http, as grpc-gateway reads it.
# The fields of a request that are neither in its path nor in its body come from the query. Run "make gen" after a change.
type: google.api.Service
config_version: 3

http:
  rules:
    - {selector: muster.v1.ProbeService.ListProbes, get: "/api/v1/probes"}
    - {selector: muster.v1.ProbeService.WatchProbes, get: "/api/v1/watch/probes"}
    - {selector: muster.v1.ProbeService.ListVerdictChanges, get: "/api/v1/pods/{pod}/verdicts"}
    - {selector: muster.v1.ProbeService.ListProbeResults, get: "/api/v1/pods/{pod}/results"}
    - {selector: muster.v1.ProbeService.WatchProbeResults, get: "/api/v1/watch/pods/{pod}/results"}

    - {selector: muster.v1.CheckService.ListChecks, get: "/api/v1/checks"}
    - {selector: muster.v1.CheckService.WatchChecks, get: "/api/v1/watch/checks"}
    - {selector: muster.v1.CheckService.GetCheck, get: "/api/v1/checks/{name}"}
    - {selector: muster.v1.CheckService.CreateCheck, post: "/api/v1/checks", body: "check"}
    - {selector: muster.v1.CheckService.UpdateCheck, put: "/api/v1/checks/{check.meta.name}", body: "check"}
    - {selector: muster.v1.CheckService.DeleteCheck, delete: "/api/v1/checks/{name}"}
    - {selector: muster.v1.CheckService.RunCheck, post: "/api/v1/checks:run", body: "*"}
    - {selector: muster.v1.CheckService.GetCheckHistory, get: "/api/v1/checks/{name}/history"}
    - {selector: muster.v1.CheckService.GetCheckSeries, get: "/api/v1/checks/{name}/series"}
    - {selector: muster.v1.CheckService.ListCheckResults, get: "/api/v1/checks/{name}/results"}
    - {selector: muster.v1.CheckService.WatchCheckResults, get: "/api/v1/watch/checks/{name}/results"}
    - {selector: muster.v1.CheckService.ListCheckTargets, get: "/api/v1/targets"}
    - {selector: muster.v1.CheckService.WatchCheckTargets, get: "/api/v1/watch/targets"}
    - {selector: muster.v1.CheckService.ListOutages, get: "/api/v1/outages"}
    - {selector: muster.v1.CheckService.ListCheckReports, get: "/api/v1/reports"}

    - {selector: muster.v1.AlertService.ListAlerts, get: "/api/v1/alerts"}
    - {selector: muster.v1.AlertService.AcknowledgeAlerts, post: "/api/v1/alerts:acknowledge", body: "*"}

    - {selector: muster.v1.SilenceService.ListSilences, get: "/api/v1/silences"}
    - {selector: muster.v1.SilenceService.WatchSilences, get: "/api/v1/watch/silences"}
    - {selector: muster.v1.SilenceService.GetSilence, get: "/api/v1/silences/{name}"}
    - {selector: muster.v1.SilenceService.CreateSilence, post: "/api/v1/silences", body: "silence"}
    - {selector: muster.v1.SilenceService.UpdateSilence, put: "/api/v1/silences/{silence.meta.name}", body: "silence"}
    - {selector: muster.v1.SilenceService.DeleteSilence, delete: "/api/v1/silences/{name}"}

    - {selector: muster.v1.NoticeService.ListNotices, get: "/api/v1/notices"}
    - {selector: muster.v1.NoticeService.WatchNotices, get: "/api/v1/watch/notices"}
    - {selector: muster.v1.NoticeService.GetNotice, get: "/api/v1/notices/{name}"}
    - {selector: muster.v1.NoticeService.CreateNotice, post: "/api/v1/notices", body: "notice"}
    - {selector: muster.v1.NoticeService.UpdateNotice, put: "/api/v1/notices/{notice.meta.name}", body: "notice"}
    - {selector: muster.v1.NoticeService.DeleteNotice, delete: "/api/v1/notices/{name}"}

    - {selector: muster.v1.PodService.ListPods, get: "/api/v1/pods"}
    - {selector: muster.v1.PodService.WatchPods, get: "/api/v1/watch/pods"}
    - {selector: muster.v1.PodService.GetPod, get: "/api/v1/pods/{name}"}
    - {selector: muster.v1.PodService.GetPodDiagnosis, get: "/api/v1/pods/{name}/diagnosis"}
    - {selector: muster.v1.PodService.ListTroubles, get: "/api/v1/troubles"}

    - {selector: muster.v1.NodeService.ListNodes, get: "/api/v1/nodes"}
    - {selector: muster.v1.NodeService.WatchNodes, get: "/api/v1/watch/nodes"}
    - {selector: muster.v1.NodeService.GetNode, get: "/api/v1/nodes/{name}"}
    - {selector: muster.v1.NodeService.GetNodeDiagnosis, get: "/api/v1/nodes/{name}/diagnosis"}

    - {selector: muster.v1.ClusterService.ListFailovers, get: "/api/v1/failovers"}

    - {selector: muster.v1.EventService.ListEvents, get: "/api/v1/events"}
    - {selector: muster.v1.EventService.WatchEvents, get: "/api/v1/watch/events"}
