package coordinator

import (
	"errors"
	"fmt"
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/store/storetest"
)

func TestReadinessDoesNotDependOnRoomInTheStore(t *testing.T) {
	db := storetest.NewFaults(memory.New())
	defer db.Close()
	for cause, ready := range map[error]bool{
		store.ErrFull: true, fmt.Errorf("%w: no space is left", store.ErrFull): true, errors.New("the disk hangs"): false,
	} {
		db.On(func(storetest.Call) storetest.Fault { return storetest.Fault{Refuse: cause} })
		if err := storeResponds(t.Context(), db); (err == nil) != ready {
			t.Errorf("%v: got %v", cause, err)
		}
	}
}
