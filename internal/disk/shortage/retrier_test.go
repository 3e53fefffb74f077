package shortage

import (
	"io/fs"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

var errFull = &fs.PathError{Op: "write", Path: "file", Err: syscall.ENOSPC}

// attempts returns an operation that fails with each error in turn.
func attempts(errs *[]error) func() error {
	return func() (err error) {
		err, *errs = (*errs)[0], (*errs)[1:]
		return err
	}
}

func TestOnlyShortagesAreRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r Retrier
		errs := []error{errFull, errFull, syscall.EMFILE, syscall.EDQUOT, syscall.EIO, nil}
		require.Equal(t, errFull, r.Do(attempts(&errs)), "retries are off")

		var relieved []error
		r.Enable(Policy{Relieve: func(err error) {
			require.Error(t, r.Err())
			relieved = append(relieved, err)
		}})
		require.Equal(t, syscall.EIO, r.Do(attempts(&errs)))
		require.Equal(t, []error{errFull, syscall.EMFILE, syscall.EDQUOT}, relieved)
		require.NoError(t, r.Err())
	})
}

func TestALongShortageIsNoticedSoonAfterItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r Retrier
		r.Enable(Policy{Relieve: func(error) {}})
		end := time.Now().Add(time.Minute)
		require.NoError(t, r.Do(func() error {
			if time.Now().Before(end) {
				return errFull
			}
			return nil
		}))
		require.LessOrEqual(t, time.Since(end), maxPause)
	})
}

func TestStopAllowsOneLastAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r Retrier
		stop := make(chan struct{})
		close(stop)
		r.Enable(Policy{Stop: stop, Relieve: func(error) {}})
		errs := []error{errFull, nil, errFull, errFull, nil}
		require.NoError(t, r.Do(attempts(&errs)))
		require.Equal(t, errFull, r.Do(attempts(&errs)))
	})
}
