//go:build !nogcs && !noazure

package cloudstore

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/stretchr/testify/require"
	"google.golang.org/api/googleapi"
)

// TestS3 has the refusals of the third SDK.
func TestRefusalsOfGoogleAndAzure(t *testing.T) {
	for status, want := range map[int]error{
		http.StatusUnauthorized: fs.ErrPermission, http.StatusForbidden: fs.ErrPermission, http.StatusNotFound: fs.ErrInvalid,
		http.StatusNotImplemented: errors.ErrUnsupported, http.StatusTooManyRequests: nil, http.StatusServiceUnavailable: nil,
	} {
		for _, cause := range []error{&googleapi.Error{Code: status}, &azcore.ResponseError{StatusCode: status}} {
			err := writeError(fmt.Errorf("blob: %w", cause))
			for _, kind := range []error{fs.ErrPermission, fs.ErrInvalid, errors.ErrUnsupported, fs.ErrNotExist} {
				require.Equal(t, kind == want, errors.Is(err, kind), "%T %d: %v", cause, status, kind)
			}
		}
	}
}
