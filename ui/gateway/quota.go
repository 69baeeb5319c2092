package gateway

import (
	"fmt"
	"sync"
)

// maxRunning limits the running watches, and separately the other calls. All of them share one
// connection, on which the coordinator allows 1,000 streams. maxRunningPerUser keeps one user's
// program from taking all of them.
const maxRunning, maxRunningPerUser = 200, 100

// quota counts running requests.
type quota struct {
	// what names the requests in an error.
	what string

	mu     sync.Mutex
	total  int
	byUser map[string]int
}

// acquire counts a request of a user, or returns an error if a limit is reached. After a success,
// the caller must call release.
func (q *quota) acquire(user string) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.byUser[user] == maxRunningPerUser:
		return tooMany(fmt.Sprintf("the user %s has %d running %s, which is the limit", user, maxRunningPerUser, q.what))
	case q.total == maxRunning:
		return tooMany(fmt.Sprintf("this server has %d running %s, which is the limit", maxRunning, q.what))
	}
	if q.byUser == nil {
		q.byUser = map[string]int{}
	}
	q.total++
	q.byUser[user]++
	return nil
}

func (q *quota) release(user string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.total--
	q.byUser[user]--
	if q.byUser[user] == 0 {
		delete(q.byUser, user)
	}
}
