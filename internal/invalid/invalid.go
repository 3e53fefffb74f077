// Package invalid builds the error for a setting or an argument that is out of range.
package invalid

import (
	"fmt"

	"github.com/stelelog/stele/metastore"
)

// Field returns a *metastore.InvalidError, which users know as *stele.InvalidError. allowed
// completes the phrase "want ...". The value is printed, so it must not be a secret.
func Field[T any](field string, value T, allowed string) error {
	return &metastore.InvalidError{Field: field, Value: fmt.Sprint(value), Allowed: allowed}
}
