package etcd

import (
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"

	"go.etcd.io/etcd/pkg/v3/wait"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/storage/backend"
)

// private has the unexported fields of etcd's server that an idle store needs. etcd 3.7.5 can't change its timers while it runs. See
// docs/design/decisions/0083-an-idle-store.md.
type private struct {
	// ticker is Raft's clock.
	ticker *time.Ticker
	// applied notifies its callers when an index of Raft's log has been applied.
	applied wait.WaitTime

	// databaseMu guards database, which a snapshot from another member replaces and closes.
	databaseMu *sync.RWMutex
	database   *backend.Backend
}

// privateOf finds the fields in a running server. It fails if a new version of etcd has moved them.
func privateOf(server *etcdserver.EtcdServer) (*private, error) {
	ticker, tickerErr := field[*time.Ticker](server, "r", "ticker")
	applied, appliedErr := field[wait.WaitTime](server, "applyWait")
	databaseMu, muErr := field[sync.RWMutex](server, "bemu")
	database, databaseErr := field[backend.Backend](server, "be")
	if err := errors.Join(tickerErr, appliedErr, muErr, databaseErr); err != nil {
		return nil, fmt.Errorf("this version of etcd does not fit coordinator/store/etcd/private.go: %w", err)
	}
	return &private{ticker: *ticker, applied: *applied, databaseMu: databaseMu, database: database}, nil
}

// field returns the address of a field of type T. owner points to a struct, and names is the path through nested structs.
func field[T any](owner any, names ...string) (*T, error) {
	value := reflect.ValueOf(owner).Elem()
	for _, name := range names {
		if value.Kind() != reflect.Struct {
			value = reflect.Value{}
			break
		}
		value = value.FieldByName(name)
	}
	if want := reflect.TypeFor[T](); !value.IsValid() || value.Type() != want {
		return nil, fmt.Errorf("%T has no field %v of type %v", owner, names, want)
	}
	return (*T)(value.Addr().UnsafePointer()), nil
}

// commitDatabase writes the applied changes to the database file. etcd must not have closed its database for good.
//
// etcd's exported calls are unsafe on a follower that receives a snapshot. Backend().ForceCommit() may then use a closed database and
// panic, and KV().Commit() may deadlock.
func (p *private) commitDatabase() {
	p.databaseMu.RLock()
	defer p.databaseMu.RUnlock()
	(*p.database).ForceCommit()
}
