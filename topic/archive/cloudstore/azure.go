//go:build !noazure

package cloudstore

import _ "gocloud.dev/blob/azureblob" // azblob://
