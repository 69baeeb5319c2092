package agentapi

import "errors"

var errUnknownMessage = errors.New("unknown type: the agent may be newer than this coordinator")

// logInvalid logs that a part of an agent's message is dropped. It does nothing if err is nil. The
// session goes on, because its end would cost the node's other reports and its lease, and the agent
// would send the same value again in the next session.
func (d *Dispatch) logInvalid(s *session, field string, err error) {
	d.logInvalidFrom(s.node, field, err)
}

// logInvalidFrom is like logInvalid, for a node that may have no session.
func (d *Dispatch) logInvalidFrom(node, field string, err error) {
	if err == nil {
		return
	}
	d.invalid.Write(func(leftOut int) {
		d.deps.Log.Warn("an invalid report is dropped", "node", node, "field", field, "left_out", leftOut, "err", err)
	})
}
