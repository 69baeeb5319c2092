package fleet

import "github.com/google/uuid"

// NewUID returns a random UUID for a new object.
func NewUID() string { return uuid.NewString() }
