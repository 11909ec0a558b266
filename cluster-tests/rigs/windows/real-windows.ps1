# Tests on a real Windows what Wine hides: powershell -File cluster-tests\rigs\windows\real-windows.ps1 KES_EXE
#
# Run it in Windows PowerShell 5.1, which changes the data in pipes. It needs the port 7373, and leaves its temporary folder.
param([Parameter(Mandatory)] [string] $Program)
$ErrorActionPreference = 'Stop'
$Program = (Resolve-Path $Program).Path
$manual = Get-Content -Raw -Encoding UTF8 "$PSScriptRoot/../../../src/docs/start/windows.md"

function kes {
    & $Program @args
    if ($LASTEXITCODE) { throw "kes $args has failed" }
}

function Assert-Rejected([string] $Pattern) {
    $ErrorActionPreference = 'Continue'
    $output = & $Program @args 2>&1 | ForEach-Object { "$_" }
    if (-not $LASTEXITCODE -or "$output" -notmatch $Pattern) { throw "kes $args was not rejected with '$Pattern': $output" }
}

function Get-Readers([string] $Path) {
    (Get-Acl -LiteralPath $Path).GetAccessRules($true, $true, [Security.Principal.SecurityIdentifier]).IdentityReference.Value
}

function Assert-Private([string] $Path) {
    $user = [Security.Principal.WindowsIdentity]::GetCurrent().User.Value
    if ("$(Get-Readers $Path)" -ne $user) { throw "$Path is accessible to $(Get-Readers $Path)" }
}

# Every user may read the new files of this folder, unless the program prevents that.
$work = New-Item -ItemType Directory "$env:TEMP\kes $([char]0xe4) $([guid]::NewGuid())"
icacls $work.FullName /grant '*S-1-1-0:(OI)(CI)R'
Set-Location $work
Set-Content plain 'text'
if ((Get-Readers plain) -notcontains 'S-1-1-0') { throw 'the folder passes no rules on' }

$arguments = 'server', '--dev', '--addr', '127.0.0.1:7373'
$server = Start-Process $Program $arguments -PassThru -NoNewWindow -RedirectStandardOutput server.log
try {
    $deadline = (Get-Date).AddMinutes(2)
    while (-not (Select-String -Quiet 'up and running' server.log)) {
        if ($server.HasExited -or (Get-Date) -gt $deadline) { throw 'the server did not start' }
        Start-Sleep -Milliseconds 100
    }

    'The commands of the manual'
    $commands = [regex]::Matches($manual, '(?s)```powershell(.*?)```') | ForEach-Object { $_.Groups[1].Value }
    $result = Invoke-Expression ($commands -match 'key dek')[0]
    if (@($result)[-1] -ne $true) { throw "the plaintexts differ: $result" }

    'Files with secrets'
    kes identity new --key client.key --cert client.crt
    $bytes = [byte[]](0..255) * 1000
    [IO.File]::WriteAllBytes("$work\data", $bytes)
    kes file encrypt --out data.age my-key data
    kes file decrypt --out copy data.age
    kes file decrypt --force --out plain data.age
    if ((Get-FileHash copy).Hash -ne (Get-FileHash data).Hash) { throw 'the decrypted file differs' }
    foreach ($file in "$env:TEMP\kes-dev-apikey.txt", 'client.key', 'copy', 'plain') { Assert-Private $file }

    'Pipes, devices and streams'
    Assert-Rejected 'PowerShell' file encrypt my-key data
    foreach ($name in 'nul', 'con.txt', 'data:stream') { Assert-Rejected 'on Windows' file decrypt --out $name data.age }

    'A second server on the same port'
    $second = Start-Process $Program $arguments -PassThru -NoNewWindow
    if (-not $second.WaitForExit(60000)) {
        $second.Kill()
        throw 'two servers share a port'
    }
    kes key dek my-key
} finally {
    $server.Kill()
}
'passed'
