package spec

// LocalPod is a pod that an agent reports as present on its node. After a restore, the coordinator compares these with its bindings.
type LocalPod struct {
	UID   string
	Epoch int64
	// Live means that the pod may keep running in this epoch. It is running, is not being stopped, and has not passed a fence deadline.
	Live bool
	// Final means that the pod has finished. None of its containers is running or will restart.
	Final bool
}
